package slurm

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// deploy runs "ringsim deploy" in an allocation of the whole cluster.
func (c *cluster) deploy(ringsim string, args ...string) string {
	allocation := []string{fmt.Sprint("--nodes=", c.nodes), "--exclusive", "--gpus-per-node=2"}
	command := []string{ringsim, "deploy", "--cluster", c.path("slurm.conf")}
	return c.run("salloc", slices.Concat(allocation, command, args)...)
}

// Jobs 2 and 3 preempt job 1, which never ends unless it resumes from a checkpoint.
const (
	preemptionTrace = "job_id,submit_s,duration_s,gpus\n1,0,9999,3\n2,0.001,0.01,2\n3,0.001,0.01,1\n"
	preemptionJob   = `echo "devices $SLURMD_NODENAME:$CUDA_VISIBLE_DEVICES."
step=$(ls "$RINGSIM_DIR" | sed -n 's/^checkpoint-.*-\(.*\)\.zip$/\1/p' | sort -n | tail -n 1)
if [ "$step" ]; then echo "resumed at step $step"; RINGSIM_DURATION=$((step + 5))ms; fi
timeout 100 %s -dir "$RINGSIM_DIR" -step 1ms -duration $RINGSIM_DURATION`
)

// TestDeploy checks with both launchers that ranks get their devices, and that those of a preempted job
// stop and resume at one step.
func TestDeploy(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.configureGPUs(2, "")
	c.boot()
	build(t, "cmd/ringo") // ringsim looks for the launcher next to itself
	ringsim := build(t, "cmd/ringsim")
	job := build(t, "examples/scheduled")
	c.awaitNodes()

	order := regexp.MustCompile(`(?s)stopped job=1 step=(\d+).*started job=2.*completed job=2.*started job=1.*completed job=1`)

	for _, launcher := range []string{"local", "slurm"} {
		log := c.deploy(ringsim, "--launcher", launcher, "--dir", c.path(launcher), "--until", "2m", "--retries", "0",
			"--policy", "srtf", "--trace", c.write("jobs.csv", preemptionTrace), "--command", fmt.Sprintf(preemptionJob, job))
		match := order.FindStringSubmatch(log)
		require.NotNil(t, match, log)
		step := match[1]

		// All three ranks stopped at that step, and resumed from it.
		output := c.read(launcher + "/job-1/output.log")
		assert.Equal(t, 3, strings.Count(output, "step "+step+": job stopped on request\n"), output)
		assert.Equal(t, 3, strings.Count(output, "resumed at step "+step+"\n"), output)
		for list, ranks := range expectedDevices(t, launcher, log) {
			assert.Equal(t, ranks, strings.Count(output, "devices "+list+"."), output)
		}
	}
}

// expectedDevices returns how many ranks of job 1 print each list of devices, given the GPUs that the
// scheduler has logged. Those of the second start depend on whether job 3 has completed by then.
func expectedDevices(t *testing.T, launcher, log string) map[string]int {
	starts := regexp.MustCompile(`started job=1 gpus="?\[([\d ]+)\]`).FindAllStringSubmatch(log, -1)
	require.Len(t, starts, 2, log)

	ranksByList := map[string]int{}
	for _, start := range starts {
		gpus := strings.Fields(start[1])
		require.Len(t, gpus, 3, log)

		// The local launcher has no node name. Slurm numbers the two GPUs of each node from 0.
		devicesByNode := map[string][]string{}
		for _, gpu := range gpus {
			index, err := strconv.Atoi(gpu)
			require.NoError(t, err)
			node := ""
			if launcher == "slurm" {
				node = fmt.Sprint("n", index/2+1)
				index %= 2
			}
			devicesByNode[node] = append(devicesByNode[node], strconv.Itoa(index))
		}

		for node, devices := range devicesByNode {
			ranksByList[node+":"+strings.Join(devices, ",")] += len(devices)
		}
	}
	return ranksByList
}
