package kube_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/kube"
	"github.com/ringo-ccl/ringo/sim/remote"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// TestMain lets the test binary act as ringsim-kube for TestSubprocess.
func TestMain(m *testing.M) {
	if os.Getenv("RINGSIM_KUBE") == "" {
		os.Exit(m.Run())
	}
	if remote.Serve(os.Stdin, os.Stdout, kube.Run) != nil {
		os.Exit(1)
	}
}

const second = time.Second

// levels is the topology of the clusters returned by racks.
var levels = []placement.Level{
	{Name: "node", LatencyUS: 5, GBPerS: 10},
	{Name: "rack", LatencyUS: 20, GBPerS: 5},
	{Name: "cluster", LatencyUS: 50, GBPerS: 0.5},
}

// racks returns a cluster of n racks with two 4-GPU nodes each. Rack r holds GPUs 8r to 8r+7.
func racks(t testing.TB, n int) *sim.Cluster {
	nodes := make([]sim.Node, 2*n)
	for i := range nodes {
		nodes[i] = sim.Node{Name: fmt.Sprint("n", i), Location: fmt.Sprint("r", i/2), GPUs: 4}
	}
	c, err := sim.New(levels, nodes)
	require.NoError(t, err)
	return c
}

// job returns a job with 100 ms of computation and a 100 MB AllReduce per step.
func job(id, gpus int, submit, work time.Duration) *sim.Job {
	return &sim.Job{ID: id, GPUs: gpus, Submit: submit, Duration: work, Bytes: 100e6, Step: 100 * time.Millisecond}
}

// run simulates jobs under kube-scheduler.
func run(t testing.TB, c sim.Config, o remote.Options, observe func(sim.Event), jobs ...*sim.Job) {
	c.Submitters = []sim.Submitter{workload.FromJobs(jobs...).Submitter()}
	c.Observe = observe
	_, err := kube.Run(context.Background(), c, o)
	require.NoError(t, err)
}

// recordEvents returns an observer that records all job events except submissions.
func recordEvents(to *[]string) func(sim.Event) {
	return func(e sim.Event) {
		if e.Job != nil && e.Type != "submit" {
			*to = append(*to, fmt.Sprintf("%v %s %d on %d", e.At, e.Type, e.Job.ID, len(e.GPUs)))
		}
	}
}

// simulate is like run but returns the events.
func simulate(t testing.TB, c sim.Config, o remote.Options, jobs ...*sim.Job) (events []string) {
	run(t, c, o, recordEvents(&events), jobs...)
	return events
}

// domains returns the number of domains, of size GPUs each, that alloc spans.
func domains(alloc []sim.GPU, size int) int {
	in := map[int]bool{}
	for _, g := range alloc {
		in[int(g)/size] = true
	}
	return len(in)
}

// TestGangScheduling checks that a gang that does not fit holds no GPUs and does not block smaller
// gangs.
func TestGangScheduling(t *testing.T) {
	why := ""
	c := sim.Config{Cluster: racks(t, 1), ExplainID: 2, Explain: func(_ sim.Time, text string) { why = text }}

	events := simulate(t, c, remote.Options{},
		job(1, 5, 0, 100*second),
		job(2, 4, 10*second, 50*second),
		job(3, 3, 20*second, 10*second))

	assert.Equal(t, []string{
		"0s start 1 on 5",
		"20s start 3 on 3", "30s end 3 on 3",
		"1m40s end 1 on 5",
		"1m40s start 2 on 4", "2m30s end 2 on 4",
	}, events)
	assert.Contains(t, why, "minCount (4) cannot be satisfied")
}

// TestOrder checks that gangs are scheduled by priority, then in submission order.
func TestOrder(t *testing.T) {
	var jobs []*sim.Job
	for i := range 20 {
		jobs = append(jobs, job(i, 4, 0, second))
	}
	jobs[7].Priority = 1

	// Job 0 starts before job 7 has arrived. Two jobs run at a time.
	var order []int
	run(t, sim.Config{Cluster: racks(t, 1)}, remote.Options{}, func(e sim.Event) {
		if e.Type == "start" {
			assert.Equal(t, time.Duration(len(order)/2)*second, e.At)
			order = append(order, e.Job.ID)
		}
	}, jobs...)

	assert.Equal(t, []int{0, 7, 1, 2, 3, 4, 5, 6, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19}, order)
}

// TestPriority checks that preemption evicts a whole job and preserves its progress.
func TestPriority(t *testing.T) {
	urgent := job(3, 4, 20*second, 50*second)
	urgent.Priority = 5

	events := simulate(t, sim.Config{Cluster: racks(t, 1)}, remote.Options{},
		job(1, 3, 0, 100*second),
		job(2, 3, 10*second, 100*second),
		urgent)

	assert.Equal(t, []string{
		"0s start 1 on 3", "10s start 2 on 3",
		"20s stop 1 on 3", "20s start 3 on 4",
		"1m10s end 3 on 4", "1m10s start 1 on 3",
		"1m50s end 2 on 3",
		"2m30s end 1 on 3", // after the 80 s that it had left
	}, events)
}

// TestBackfillAfterPreemption checks that GPUs left over after a preemption go to the oldest queued
// job.
func TestBackfillAfterPreemption(t *testing.T) {
	jobs := []*sim.Job{job(0, 8, 0, 100*second)}
	for i := range 9 {
		jobs = append(jobs, job(i+1, 4, 10*second, 100*second))
	}
	jobs = append(jobs, job(10, 4, 20*second, 100*second))
	jobs[10].Priority = 5

	events := simulate(t, sim.Config{Cluster: racks(t, 1), Until: 60 * second}, remote.Options{}, jobs...)
	assert.Equal(t, []string{"0s start 0 on 8", "20s stop 0 on 8", "20s start 1 on 4", "20s start 10 on 4"}, events)
}

// TestNodeFailure checks that a failed node is not used and that its job resumes after recovery.
func TestNodeFailure(t *testing.T) {
	down := sim.Change{At: 50 * second, Node: "n0", GPU: -1}
	up := sim.Change{At: 300 * second, Node: "n0", GPU: -1, Up: true}
	c := sim.Config{Cluster: racks(t, 1), Changes: []sim.Change{down, up}}

	events := simulate(t, c, remote.Options{}, job(1, 8, 0, 100*second), job(2, 4, 60*second, 100*second))
	assert.Equal(t, []string{
		"0s start 1 on 8", "50s fail 1 on 8",
		"1m0s start 2 on 4", "2m40s end 2 on 4",
		"5m0s start 1 on 8", "5m50s end 1 on 8",
	}, events)
}

// TestSameSeed checks that the seed determines the events.
func TestSameSeed(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	var jobs []*sim.Job
	for i := range 20 {
		j := job(i, 1+r.IntN(8), time.Duration(i)*20*second, time.Duration(1+r.IntN(100))*second)
		j.Priority = float64(r.IntN(3))
		jobs = append(jobs, j)
	}

	for _, o := range []remote.Options{{}, {Pack: true, Hints: "place"}} {
		events := func(seed uint64) (all []string) {
			c := racks(t, 2)
			run(t, sim.Config{Cluster: c, Costs: sim.NewRing(c), Seed: seed}, o, func(e sim.Event) {
				all = append(all, fmt.Sprint(e.At, e.Type, e.Job.ID, e.GPUs))
			}, jobs...)
			return all
		}

		first := events(1)
		assert.Equal(t, first, events(1))
		assert.NotEqual(t, first, events(2))
	}
}

// rackWait returns the rack-level WaitS of a job with eight pods and the given time limit.
func rackWait(t *testing.T, limit time.Duration) time.Duration {
	j := job(1, 8, 0, limit).Hint(8)
	j.RanksPerPod = 1
	j.RemainingS = limit.Seconds()

	hint, err := placement.Advise(racks(t, 3).Topology, nil, j)
	require.NoError(t, err)
	rack := hint.FeasibleLevels()[0]
	return time.Duration(rack.WaitS * float64(second))
}

// TestHints schedules a job that needs all 8 GPUs of a rack. Two of the three racks have 3 failed
// GPUs each. The third is fully available either from the start or after 100 s.
func TestHints(t *testing.T) {
	// Across two racks, the 100 MB cross the uplink once, which takes 200 ms. A step then takes 300 ms, or 2.22
	// times the 135 ms in one rack. By the formula of placement.Job.MaxWait, the job waits for a rack for
	// 2 s × (2.22 - 1 - 0.05) / (1 - 0.8).
	shortWait := rackWait(t, 2*second) // the limit of a job with one second of work
	require.InDelta(t, 11.7, shortWait.Seconds(), 0.1)

	for _, x := range []struct {
		remote.Options
		free    bool // a whole rack is available from the start
		work    time.Duration
		start   time.Duration // expected start time
		oneRack bool          // whether the job should run within one rack
	}{
		{free: true, work: 1000 * second},
		{Options: remote.Options{Hints: "place"}, free: true, work: 1000 * second, oneRack: true},
		{Options: remote.Options{Hints: "place"}, work: 1000 * second},
		{Options: remote.Options{Hints: "wait"}, work: 1000 * second, start: 100 * second, oneRack: true},
		// Waiting for the rack would save less than 100 s. The job gives up after the hint's WaitS.
		{Options: remote.Options{Hints: "wait"}, work: second, start: shortWait},
		{Options: remote.Options{Hints: "require"}, work: 10 * second, start: 100 * second, oneRack: true},
	} {
		t.Run(fmt.Sprintf("%+v", x), func(t *testing.T) {
			c := sim.Config{Cluster: racks(t, 3)}
			for gpu := range 3 {
				c.Changes = append(c.Changes, sim.Change{Node: "n0", GPU: gpu}, sim.Change{Node: "n2", GPU: gpu})
			}
			if !x.free {
				// One missing GPU is enough to keep the job from fitting in the third rack.
				down := sim.Change{Node: "n5", GPU: 0}
				up := sim.Change{Node: "n5", GPU: 0, At: 100 * second, Up: true}
				c.Changes = append(c.Changes, down, up)
			}

			j := job(1, 8, 0, x.work)
			j.Limit = x.work + second
			run(t, c, x.Options, func(e sim.Event) {
				if e.Type == "start" {
					assert.InDelta(t, x.start.Seconds(), e.At.Seconds(), 0.001)
					assert.Equal(t, x.oneRack, domains(e.GPUs, 8) == 1, "%v", e.GPUs)
				}
			}, j)
		})
	}
}

// TestNodesWithoutRacks checks that hints work on a flat topology with only hostname labels.
func TestNodesWithoutRacks(t *testing.T) {
	for _, o := range []remote.Options{{Hints: "place"}, {Hints: "place", Pack: true}} {
		c, err := sim.Uniform(4, 4, sim.FlatNetwork(10))
		require.NoError(t, err)
		run(t, sim.Config{Cluster: c}, o, func(e sim.Event) {
			if e.Type == "start" && e.Job.GPUs == 4 {
				assert.Equal(t, 1, domains(e.GPUs, 4), "%v", e.GPUs)
			}
		}, job(1, 3, 0, second), job(2, 4, 0, second), job(3, 4, 0, second), job(4, 4, 0, second))
	}
}

// TestPacking checks that bin packing and large pods each keep a job on the fewest nodes.
func TestPacking(t *testing.T) {
	nodes := func(o remote.Options, perPod int) (n int) {
		j := job(1, 8, 0, second)
		j.GPUsPerPod = perPod
		run(t, sim.Config{Cluster: racks(t, 4)}, o, func(e sim.Event) { n = max(n, domains(e.GPUs, 4)) }, j)
		return n
	}

	assert.Greater(t, nodes(remote.Options{}, 1), 2)
	assert.Equal(t, 2, nodes(remote.Options{Pack: true}, 1))
	assert.Equal(t, 2, nodes(remote.Options{}, 4))
	assert.Equal(t, 2, nodes(remote.Options{Pack: true, Hints: "require"}, 4))
}

// TestSubprocess checks that a simulation through package remote matches one run in process.
func TestSubprocess(t *testing.T) {
	jobs := []*sim.Job{job(1, 6, 0, 100*second), job(2, 5, 10*second, 50*second), job(3, 2, 20*second, 10*second)}
	c := racks(t, 1)
	o := remote.Options{Pack: true, Hints: "place"}
	want := simulate(t, sim.Config{Cluster: c, Costs: sim.NewRing(c), Seed: 7}, o, jobs...)

	t.Setenv("RINGSIM_KUBE", "1")
	program, err := os.Executable()
	require.NoError(t, err)
	r := &remote.Request{
		Levels:    levels,
		Nodes:     c.Nodes,
		Jobs:      workload.FromJobs(jobs...).Jobs,
		Seed:      7,
		ExplainID: &jobs[1].ID,
		Options:   o,
	}

	var events, why []string
	_, err = remote.Run(context.Background(), program, r, recordEvents(&events),
		func(_ sim.Time, text string) { why = append(why, text) })
	require.NoError(t, err)
	assert.Equal(t, want, events)
	assert.Contains(t, strings.Join(why, " "), "cannot be satisfied")

	r.Options.Hints = "magic"
	_, err = remote.Run(context.Background(), program, r, nil, nil)
	assert.ErrorContains(t, err, `unknown hint level "magic"; available: none, place, wait, require`)
}
