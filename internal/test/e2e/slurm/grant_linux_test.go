package slurm

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

var grants = flag.Int("grants", 2, "number of generated scripts that TestHintKeepsTheGrant compares")

// resourceOptions lists the options from which scripts are generated. A script has at most one of each row.
var resourceOptions = [][]string{
	{"--nodes=1", "--nodes=2", "-N3", "--nodes=5", "--nodes=2-2", "--nodes=1-3", "--nodes=2-6"},
	{"--ntasks=1", "--ntasks=2", "-n4", "--ntasks=6", "--ntasks=12"},
	{"--ntasks-per-node=1", "--ntasks-per-node=2", "--ntasks-per-node=4", "--ntasks-per-gpu=2"},
	{"--gres=gpu:1", "--gres=gpu:2", "--gpus-per-node=2", "--gpus-per-node=4", "--gpus-per-task=1", "--gpus-per-task=2"},
	{"--gpus=4", "-G8", "--exclusive", "--mincpus=3", "--exclude=n[1-2]"},
	{"--cpus-per-task=2", "-c3", "--cpus-per-gpu=2"},
	{"--mem=16M", "--mem=0", "--mem-per-cpu=4M", "--mem-per-gpu=8M"},
}

func randomOptions(r *rand.Rand) (options []string) {
	for _, row := range resourceOptions {
		if r.IntN(2) == 0 {
			options = append(options, row[r.IntN(len(row))])
		}
	}
	return options
}

// TestHintKeepsTheGrant runs scripts with and without their hint next to the same other jobs, and
// compares the nodes, tasks, CPUs, memory and GPUs that Slurm allocates.
func TestHintKeepsTheGrant(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.ringo = build(t, "cmd/ringo")
	c.write("topology.conf", topology)
	c.write("gres.conf", "Name=gpu File=/dev/zero\nName=gpu File=/dev/full\nName=gpu File=/dev/random\nName=gpu File=/dev/urandom\n")
	c.configure(8, "CPUs=8 Gres=gpu:4", "GresTypes=gpu\nTopologyPlugin=topology/tree\n"+
		"SelectTypeParameters=CR_Core_Memory\nDefMemPerCPU=2\n"+
		"SchedulerParameters=bf_interval=1,sched_interval=1,sched_min_interval=0,batch_sched_delay=0,max_switch_wait=1\n")
	c.boot()
	c.awaitNodes()

	// A patch that sets the number of nodes multiplies this job's GPUs.
	require.Equal(t, "same grant, no option added", c.compareGrants([]string{"--ntasks=6", "--gres=gpu:2"}))
	require.Equal(t, "same grant, with --switches", c.compareGrants([]string{"--nodes=2", "--gres=gpu:2"}))

	r := testenv.Rand(t)
	results := map[string]int{}
	for i := range *grants {
		if i%10 == 0 {
			c.changeLoad(r)
		}
		results[c.compareGrants(randomOptions(r))]++
	}
	for _, result := range slices.Sorted(maps.Keys(results)) {
		t.Logf("%4d %s", results[result], result)
	}
}

// changeLoad replaces the other jobs with new ones that take parts of about a third of the nodes.
func (c *cluster) changeLoad(r *rand.Rand) {
	c.run("scancel", "--name=load")
	c.awaitNodes()
	for node := 1; node <= c.nodes; node++ {
		if r.IntN(3) == 0 {
			c.run("salloc", "--no-shell", "--job-name=load", fmt.Sprint("--nodelist=n", node),
				fmt.Sprint("--cpus-per-task=", 1+r.IntN(7)), fmt.Sprint("--gres=gpu:", 1+r.IntN(4)))
		}
	}
}

// compareGrants checks one script and classifies the result.
func (c *cluster) compareGrants(options []string) string {
	text := "#!/bin/sh\n"
	for _, option := range options {
		text += "#SBATCH " + option + "\n"
	}
	script := c.write("plain.sh", text+"exec sleep 600\n")

	want, started := c.grant(script, false)
	if !started {
		return "Slurm does not start the original"
	}

	var log strings.Builder
	hint := exec.Command(c.ringo, "hint", "--script", script, "--job", c.write("job.json", `{"version": 1, "bytes": 1e8}`),
		"--topology", c.path("topology.conf")+","+c.path("slurm.conf"))
	hint.Stderr = &log
	patched, err := hint.Output()
	if err != nil {
		c.t.Logf("%v: %s", options, log.String())
		if strings.Contains(log.String(), `set "ranks"`) {
			return "ringo hint asks for the ranks"
		}
		return "ringo hint refuses the script"
	}

	got, _ := c.grant(c.write("patched.sh", string(patched)), true)
	switch {
	case !assert.Equal(c.t, want, got, "%s", patched):
		return "different grant"
	case strings.Count(string(patched), "#SBATCH") == len(options):
		return "same grant, no option added"
	}
	return "same grant, with --switches"
}

// grantFields matches the amounts in the output of scontrol show job --details.
var grantFields = regexp.MustCompile(`\b(NumNodes|NumCPUs|NumTasks|CPUs/Task|TRES|AllocTRES|JOB_GRES)=\S+`)

// grant submits a script, returns what the running job has been granted, and cancels it. Unless
// mustStart is set, it gives up as soon as Slurm rejects the job or names a reason for it to wait.
func (c *cluster) grant(script string, mustStart bool) (amounts []string, started bool) {
	output, status := c.try("sbatch", "--parsable", "--job-name=grant", "--output=/dev/null", script)
	if status != 0 {
		assert.False(c.t, mustStart, output)
		return nil, false
	}
	id := output[strings.LastIndex(output, "\n")+1:] // warnings come first

	defer func() {
		c.run("scancel", id)
		c.await(time.Minute, "", "squeue", "--noheader", "--name=grant")
	}()

	deadline := time.Now().Add(testenv.TimeLimit(time.Minute))
	for {
		job := c.run("scontrol", "show", "job", "--details", id)
		switch {
		case strings.Contains(job, "JobState=RUNNING"):
			return grantFields.FindAllString(job, -1), true
		case !mustStart && !strings.Contains(job, "Reason=None"):
			return nil, false
		}

		require.True(c.t, time.Now().Before(deadline), "the job does not start: %s", job)
		time.Sleep(pollInterval) //nolint:forbidigo // Slurm must be polled
	}
}
