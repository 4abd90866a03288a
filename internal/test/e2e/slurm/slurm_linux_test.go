package slurm

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/placement"
)

func TestMain(m *testing.M) {
	os.Exit(harness.Main(func() int { return runTests(m) }, reportPlacement))
}

func runTests(m *testing.M) int {
	var err error
	binDir, err = os.MkdirTemp("", "ringo-slurm")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(binDir)
	return m.Run()
}

// groupInfo is what rank 0 reports.
type groupInfo struct {
	Locations []string
	Order     []int
}

// reportPlacement joins with a zero Config, which must be enough to discover the placement.
func reportPlacement(ctx context.Context, w *harness.Worker, _ struct{}) error {
	g, err := w.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}

	if g.Rank() == 0 {
		info := g.Info()
		if err := w.Report(groupInfo{Locations: info.Locations, Order: info.RingOrder}); err != nil {
			return err
		}
	}

	if err := g.Barrier(ctx); err != nil {
		return err
	}
	return g.Close()
}

// Node numbers alternate between the switches, so rank order is the worst ring order.
const topology = `SwitchName=leafA Nodes=n[1,3,5,7]
SwitchName=leafB Nodes=n[2,4,6,8]
SwitchName=spine Switches=leafA,leafB
`

// start returns a cluster of 8 nodes with one CPU each, under two leaf switches.
func start(t *testing.T) *cluster {
	c := newCluster(t)
	c.ringo = build(t, "cmd/ringo")
	c.write("topology.conf", topology)
	c.configure(8, "CPUs=1",
		"TopologyPlugin=topology/tree\nSchedulerParameters=bf_interval=1,sched_interval=1,max_switch_wait=3600\n")
	c.boot()
	c.awaitNodes()
	return c
}

// linkCosts is a profile, without which hints have no waiting times.
const linkCosts = `{"version": 1, "cores": 1, "reduce_ps_per_byte": 40,
	"shared": {"latency_ns": 150, "message_ns": 50, "ps_per_byte": 40},
	"loopback": {"latency_ns": 1500, "message_ns": 1200, "ps_per_byte": 100},
	"network": {"latency_ns": 15000, "message_ns": 2500, "ps_per_byte": 800},
	"topology": {"version": 1, "nodes": [{"name": "n1", "location": "leafA"}],
	"levels": [{"name": "node", "gb_per_s": 10}, {"name": "rack", "gb_per_s": 1.25}, {"name": "cluster", "gb_per_s": 0.625}]}}`

// hintedScript returns the path of a batch script that runs the test binary, as patched by ringo hint.
func (c *cluster) hintedScript(job placement.Job) string {
	job.Version = placement.Version
	spec, err := json.Marshal(job)
	require.NoError(c.t, err)
	script := fmt.Sprintf("#!/bin/sh\n#SBATCH -n %d\nsrun %s\n", job.Ranks, os.Args[0])

	patched, err := exec.Command(c.ringo, "hint",
		"--script", c.write(job.Name+".sh", script),
		"--job", c.write(job.Name+".json", string(spec)),
		"--profile", c.write(job.Name+".profile", linkCosts),
		"--topology", c.path("topology.conf"),
		"--topology", c.path("slurm.conf")).Output()
	require.NoError(c.t, err)
	return c.write(job.Name+".sh", string(patched))
}

// submit runs the test binary as job, with its hint, and returns the job's output.
func (c *cluster) submit(job placement.Job) string {
	workerEnv, err := harness.WorkerEnv(struct{}{})
	require.NoError(c.t, err)

	output := c.path(job.Name + ".out")
	batch := c.command("sbatch", "--wait", "--output="+output, c.hintedScript(job))
	// The node names do not resolve, so set the store address explicitly.
	batch.Env = append(batch.Env, workerEnv, "RINGO_STORE=tcp://127.0.0.1:29000")
	return c.runBatch(batch, output, testenv.TimeLimit(15*time.Second))
}

// runBatch runs "sbatch --wait", which must succeed within limit, and returns the job's output file.
func (c *cluster) runBatch(batch *exec.Cmd, output string, limit time.Duration) string {
	p, err := c.host.Launch("sbatch", batch)
	require.NoError(c.t, err)

	ctx, cancel := context.WithTimeout(c.t.Context(), limit)
	defer cancel()
	status, err := p.Wait(ctx)

	lines, _ := p.Lines()
	out, _ := os.ReadFile(output) // missing if sbatch failed
	require.NoError(c.t, err, "%v\n%s", lines, out)
	require.Zero(c.t, status, "%v\n%s", lines, out)
	return string(out)
}

// parseGroupInfo extracts the groupInfo from a job's output.
func parseGroupInfo(t *testing.T, output string) groupInfo {
	reports := harness.Reports[groupInfo](t, output)
	require.Len(t, reports, 1, "want a report from rank 0: %s", output)
	return reports[0]
}

// crossings counts how often a ring leaves a leaf switch.
func crossings(locations []string, order []int) (n int) {
	for i := range locations {
		a := locations[order[i]]
		b := locations[order[(i+1)%len(order)]]
		if placement.Domain(a, "rack") != placement.Domain(b, "rack") {
			n++
		}
	}
	return n
}

// TestHintsOnSlurm checks that a small job is placed under one switch, and that the ring of a job
// that spans both crosses between them only twice.
func TestHintsOnSlurm(t *testing.T) {
	t.Parallel()
	c := start(t)

	output := c.submit(placement.Job{Name: "small", Ranks: 4, Bytes: 1e8, StepS: 1, RemainingS: 600})
	small := parseGroupInfo(t, output)
	assert.Len(t, small.Locations, 4)
	for _, p := range small.Locations {
		assert.Equal(t, "block=spine/rack=leafA", placement.Domain(p, "rack"), "want all ranks under one switch: %v", small.Locations)
	}
	assert.Contains(t, output, "placement: all ranks are in one rack, as the hint prefers")

	all := parseGroupInfo(t, c.submit(placement.Job{Name: "all", Ranks: 8, Bytes: 1e8}))
	require.Len(t, all.Order, 8, "%+v", all)
	before := crossings(all.Locations, []int{0, 1, 2, 3, 4, 5, 6, 7})
	after := crossings(all.Locations, all.Order)
	t.Logf("switch crossings with 8 ranks: %d in rank order, %d in topology order", before, after)
	assert.Equal(t, 8, before)
	assert.Equal(t, 2, after)
}

// TestNoCapacityUnderOneSwitch checks that a job stops waiting for a single switch once the wait
// outweighs the benefit, and logs the placement that it got.
func TestNoCapacityUnderOneSwitch(t *testing.T) {
	t.Parallel()
	c := start(t)

	// Take one node under each switch.
	for _, node := range []string{"n1", "n2"} {
		c.run("sbatch", "--nodelist="+node, "--output=/dev/null", "--wrap=sleep 600")
	}

	output := c.submit(placement.Job{Name: "ring", Ranks: 4, Bytes: 1e8, StepS: 1, RemainingS: 10})
	assert.Positive(t, crossings(parseGroupInfo(t, output).Locations, []int{0, 1, 2, 3}), "want both switches: %s", output)
	assert.Contains(t, output, "placement: the hint prefers one rack, but the ranks span the cluster")
}

// TestHostsForOpenMPI checks that mpirun accepts the rendered hostfile and starts one rank per
// entry.
func TestHostsForOpenMPI(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	testenv.Need(t, "mpirun", func() error {
		_, err := exec.LookPath("mpirun")
		return err
	})
	host := testhosts.New(t, 1).Hosts[0]
	dir := t.TempDir()
	ringo := build(t, "cmd/ringo")

	job := filepath.Join(dir, "job.json")
	require.NoError(t, os.WriteFile(job, []byte(`{"version": 1, "ranks": 3}`), 0o600))
	hint := exec.Command(ringo, "hint", "--for", "openmpi", "--job", job, "--topology", "-")
	hint.Stdin = strings.NewReader("NodeName=" + host.Name + " CPUs=3")
	text, err := hint.Output()
	require.NoError(t, err)
	file := filepath.Join(dir, "hosts")
	require.NoError(t, os.WriteFile(file, text, 0o600))

	p, err := host.Launch("mpirun", exec.Command("mpirun", "--allow-run-as-root", "--hostfile", file, "--map-by", "seq",
		"sh", "-c", "echo rank $OMPI_COMM_WORLD_RANK of $OMPI_COMM_WORLD_SIZE"))
	require.NoError(t, err)

	status, err := p.Wait(t.Context())
	require.NoError(t, err)
	lines, _ := p.Lines()
	assert.Zero(t, status, lines)
	assert.ElementsMatch(t, []string{"rank 0 of 3", "rank 1 of 3", "rank 2 of 3"}, lines)
}

// TestGuideScript submits the script that docs/guides/launching.md#slurm shows.
func TestGuideScript(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.configure(2, "CPUs=2", "")
	c.boot()
	require.NoError(t, os.Symlink(build(t, "examples/recovery"), c.path("train")))
	c.awaitNodes()

	output := c.path("job.out")
	batch := c.command("sbatch", "--wait", "--chdir="+c.dir, "--output="+output, "../../../../deploy/slurm/job.sh")
	batch.Env = append(batch.Env, "RINGO_STORE=tcp://127.0.0.1:29000") // the node names do not resolve
	out := c.runBatch(batch, output, testenv.TimeLimit(time.Minute))
	assert.Equal(t, 4, strings.Count(out, "by 4 ranks"), out)
}

// TestExampleScript runs deploy/slurm/train.sh with three ranks and a spare. In each case, the first
// process of one task runs a shell command, in which "$@" is the training program.
func TestExampleScript(t *testing.T) {
	t.Parallel()
	c := start(t)
	train := build(t, "examples/recovery")

	pause := "40ms" // long enough for a late spare to join
	if testenv.Timed() {
		pause = "10ms"
	}

	// killWhenTraining kills a process when the program writes its first line.
	killWhenTraining := func(pid string) string {
		return `mkfifo output; { read line; kill -9 ` + pid + `; cat; } <output >/dev/null & exec "$@" >output`
	}
	tests := []struct {
		name         string
		task         int
		first, later string
		status       int
	}{
		{name: "program-killed", task: 0, first: killWhenTraining("$$"), later: `exec "$@"`},
		{name: "task-killed", task: 0, first: killWhenTraining("$PPID"), later: "exit 1"},
		{name: "spare-killed", task: 3, first: "kill -9 $PPID", later: "exit 1"},
		// The replacement's success must not hide that a member could not save its result.
		{name: "member-fails", task: 1, first: `"$@"; exit 5`, later: `echo finished >>"$RINGO_NOTIFY_FILE"`, status: 5},
	}

	for _, test := range tests {
		dir := c.path(test.name)
		require.NoError(t, os.Mkdir(dir, 0o755))
		task := fmt.Sprintf(`[ $SLURM_PROCID = %d ] || exec "$@"; if mkdir started; then %s; else %s; fi`, test.task, test.first, test.later)
		batch := c.command("sbatch", "--ntasks=4", "--chdir="+dir, "--output=train.out", "../../../../deploy/slurm/train.sh",
			"sh", "-c", task, "sh", train, "-steps", "300", "-pause", pause)
		batch.Env = append(batch.Env, "PATH="+binDir+":"+os.Getenv("PATH"), "STORE_LISTEN=127.0.0.1:0")

		p, err := c.host.Launch("sbatch", batch)
		require.NoError(t, err)
		status, err := p.Wait(t.Context())
		require.NoError(t, err)
		require.Zero(t, status, p.Output())
	}

	// "sbatch --wait" would poll at intervals of up to 32 s.
	c.await(2*time.Minute, "", "squeue", "--noheader")
	for i, test := range tests {
		out := c.read(test.name + "/train.out")
		job := c.run("scontrol", "show", "job", strconv.Itoa(i+1))
		assert.Contains(t, job, fmt.Sprintf(" ExitCode=%d:0", test.status), "%s: %s", test.name, out)
		assert.Equal(t, 3, strings.Count(out, "by 3 ranks"), "%s: all ranks must finish in a full group: %s", test.name, out)

		reports, err := filepath.Glob(c.path(test.name + "/.ringo-*"))
		require.NoError(t, err)
		assert.Empty(t, reports, test.name)
	}
}
