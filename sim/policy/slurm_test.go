package policy_test

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// TestSlurmBackfill queues a wide job, which needs both nodes, behind a job whose time limit is 4
// hours. The nodes are therefore reserved from hour 4, although the wide job starts at hour 2. A small
// job either is backfilled and ends at hour 1, or follows the wide job and ends at hour 4.
func TestSlurmBackfill(t *testing.T) {
	nodes := []sim.Node{{Name: "a", GPUs: 2}, {Name: "b", GPUs: 2}}
	for _, test := range []struct {
		name, spec   string
		smallLimit   time.Duration
		wantSmallEnd time.Duration
	}{
		{name: "ends before the reservation", spec: "slurm", smallLimit: 4 * time.Hour, wantSmallEnd: time.Hour},
		{name: "the limit counts, not the duration", spec: "slurm", smallLimit: 5 * time.Hour, wantSmallEnd: 4 * time.Hour},
		{name: "no limit", spec: "slurm", wantSmallEnd: 4 * time.Hour},
		{name: "assumed limit", spec: "slurm,limit=2h", wantSmallEnd: time.Hour},
		{name: "backfill disabled", spec: "slurm,depth=0", smallLimit: 4 * time.Hour, wantSmallEnd: 4 * time.Hour},
		{name: "reservation beyond the window", spec: "slurm,window=3h", smallLimit: 5 * time.Hour, wantSmallEnd: time.Hour},
	} {
		first := &sim.Job{ID: 0, GPUs: 2, Duration: 2 * time.Hour, Limit: 4 * time.Hour}
		wide := &sim.Job{ID: 1, GPUs: 4, Duration: time.Hour, Limit: time.Hour}
		small := &sim.Job{ID: 2, GPUs: 1, Duration: time.Hour, Limit: test.smallLimit}

		ends := endTimes(t, test.spec, nodes, first, wide, small)
		assert.Equal(t, 3*time.Hour, ends[wide.ID], test.name)
		assert.Equal(t, test.wantSmallEnd, ends[small.ID], test.name)
	}
}

// TestSlurmReservesForAllJobs checks that job 3 does not delay job 2, which is second in the queue,
// and that job 4 waits for the next backfill pass.
func TestSlurmReservesForAllJobs(t *testing.T) {
	job := func(id, gpus int, run time.Duration) *sim.Job {
		return &sim.Job{ID: id, GPUs: gpus, Duration: run, Limit: run}
	}
	late := job(4, 1, time.Minute)
	late.Submit = time.Second
	nodes := []sim.Node{{Name: "a", GPUs: 1}, {Name: "b", GPUs: 1}, {Name: "c", GPUs: 1}}

	ends := endTimes(t, "slurm", nodes,
		job(0, 2, time.Hour),
		job(1, 2, time.Hour),
		job(2, 3, time.Hour),
		job(3, 1, 5*time.Hour),
		late)
	assert.Equal(t, map[int]time.Duration{
		0: time.Hour,
		1: 2 * time.Hour,
		2: 3 * time.Hour,
		3: 8 * time.Hour,
		4: 90 * time.Second, // backfilled after 30 s
	}, ends)
}

// TestSlurmPriority runs a job of Alice's for 10 hours and then one of Bob's for 2, while each of
// them queues another. Alice's second job is half an hour older than Bob's, and half as large.
func TestSlurmPriority(t *testing.T) {
	for spec, aliceFirst := range map[string]bool{
		"slurm":                       false, // Alice has used more
		"slurm,fairshare=0":           true,  // only age counts
		"slurm,shares=alice:10":       true,  // she has used less per share
		"slurm,halflife=1h":           true,  // her usage has decayed more than Bob's
		"slurm,halflife=1h,period=8h": false, // the ranks predate Bob's usage
		"slurm,age=100000,maxage=1h":  true,  // age outweighs fair share
		"slurm,age=100000,maxage=1m":  false, // both jobs have the maximum age
		"slurm,fairshare=0,size=1000": false, // size outweighs age
	} {
		ends := endTimes(t, spec, []sim.Node{{Name: "a", GPUs: 2}},
			&sim.Job{ID: 0, User: "alice", GPUs: 2, Duration: 10 * time.Hour},
			&sim.Job{ID: 1, User: "bob", GPUs: 2, Duration: 2 * time.Hour, Submit: time.Hour},
			&sim.Job{ID: 2, User: "alice", GPUs: 1, Duration: time.Hour, Submit: 11 * time.Hour},
			&sim.Job{ID: 3, User: "bob", GPUs: 2, Duration: time.Hour, Submit: 690 * time.Minute})
		aliceEnd, bobEnd := ends[2], ends[3]
		if aliceFirst {
			assert.Less(t, aliceEnd, bobEnd, spec)
		} else {
			assert.GreaterOrEqual(t, aliceEnd, bobEnd, spec)
		}
	}
}

// TestSlurmNodeCount leaves one GPU free on each of two nodes. A job with two GPUs has to wait only
// if it asks for a single node.
func TestSlurmNodeCount(t *testing.T) {
	nodes := []sim.Node{{Name: "a", GPUs: 2}, {Name: "b", GPUs: 2}}
	for nodeCount, wantEnd := range map[int]time.Duration{0: time.Hour, 1: 2 * time.Hour, 2: time.Hour} {
		ends := endTimes(t, "slurm", nodes,
			&sim.Job{ID: 0, GPUs: 2, Nodes: 2, Duration: time.Hour},
			&sim.Job{ID: 1, GPUs: 2, Nodes: nodeCount, Duration: time.Hour})
		assert.Equal(t, wantEnd, ends[1], "%d nodes", nodeCount)
	}
}

// TestSlurmTree occupies two nodes of the first rack. The next job of two nodes gets the second rack.
func TestSlurmTree(t *testing.T) {
	for _, nodeCount := range []int{0, 2} {
		job := sim.Job{GPUs: 8, Nodes: nodeCount, Bytes: 1e9, Duration: time.Hour}
		assert.Equal(t, 1.0, onRacks(t, "slurm", policy.Overrides{}, job, job)[1].Slowdown)

		inOrder := policy.Overrides{Placement: policy.FirstFree.Name}
		assert.Greater(t, onRacks(t, "slurm", inOrder, job, job)[1].Slowdown, 1.0)
	}
}

// TestSlurmWaitsForOneRack submits a job of two nodes at second 2. For the first hour, the free nodes are in
// different racks.
func TestSlurmWaitsForOneRack(t *testing.T) {
	const submit = 2 * time.Second
	for _, test := range []struct {
		name, spec string
		overrides  policy.Overrides
		switches   int
		wait       time.Duration
		wantStart  time.Duration
	}{
		{name: "no request", spec: "slurm", wantStart: submit},
		{name: "two switches", spec: "slurm", switches: 2, wantStart: submit},
		{name: "own limit", spec: "slurm", switches: 1, wait: time.Minute, wantStart: submit + time.Minute},
		{name: "default limit", spec: "slurm", switches: 1, wantStart: submit + 5*time.Minute},
		{name: "capped limit", spec: "slurm", switches: 1, wait: 2 * time.Hour, wantStart: submit + 5*time.Minute},
		{name: "long enough", spec: "slurm,switchwait=2h", switches: 1, wantStart: time.Hour},
		{name: "hints", spec: "slurm", overrides: withHints, wantStart: time.Hour},
		{name: "placement", spec: "slurm", overrides: policy.Overrides{Placement: "fewest-racks"}, wantStart: time.Hour},
	} {
		job := sim.Job{GPUs: 8, Nodes: 2, Switches: test.switches, SwitchWait: test.wait, Bytes: 1e9, Duration: time.Hour}
		jobs := oneNodeFreePerRack(time.Hour)
		for i := range jobs {
			jobs[i].Bytes = 1e9
		}

		results := onRacks(t, test.spec, test.overrides, append(jobs, job)...)
		assert.Equal(t, test.wantStart, results[2].Start, test.name)
	}
}

// TestSlurmPlacementsKeepNodeCount runs four ranks on one and on two nodes, whatever the placement prefers.
func TestSlurmPlacementsKeepNodeCount(t *testing.T) {
	slowdown := func(overrides policy.Overrides, nodeCount int) float64 {
		job := sim.Job{GPUs: 4, Nodes: nodeCount, Bytes: 1e9, Duration: time.Hour}
		result := onRacks(t, "slurm", overrides, job)[0]
		assert.Zero(t, result.Start)
		return result.Slowdown
	}

	onTwoNodes := slowdown(policy.Overrides{}, 2)
	require.Greater(t, onTwoNodes, 1.0)
	for _, overrides := range []policy.Overrides{withHints, consolidated, {Placement: policy.Spread.Name}} {
		assert.Equal(t, 1.0, slowdown(overrides, 1), overrides)
		assert.Equal(t, onTwoNodes, slowdown(overrides, 2), overrides)
	}
}

func TestSlurmStartsJobsAtWholeSeconds(t *testing.T) {
	ends := endTimes(t, "slurm", []sim.Node{{Name: "a", GPUs: 1}},
		&sim.Job{ID: 0, GPUs: 1, Duration: 1500 * time.Millisecond},
		&sim.Job{ID: 1, GPUs: 1, Duration: time.Second})
	assert.Equal(t, 3*time.Second, ends[1])
}

// TestSlurmHistory replays two schedules of Slurm 22.05 from TestFidelity in e2e/slurm, and checks
// the mean relative error of the jobs' completion times.
func TestSlurmHistory(t *testing.T) {
	nodes := []sim.Node{{Name: "a", GPUs: 2}, {Name: "b", GPUs: 2}, {Name: "c", GPUs: 2}, {Name: "d", GPUs: 2}}
	for name, options := range map[string]string{"backfill": "age=0,fairshare=0", "fairshare": "period=1m"} {
		trace, err := workload.ReadFile("testdata/sacct-"+name+".txt", "")
		require.NoError(t, err)
		require.Len(t, trace.Jobs, 24)

		var jobs []*sim.Job
		for _, recorded := range trace.Jobs {
			jobs = append(jobs, recorded.Job)
		}
		ends := endTimes(t, "slurm,interval=2s,"+options, nodes, jobs...)

		meanError := 0.0
		for _, recorded := range trace.Jobs {
			simulatedJCT := ends[recorded.ID] - recorded.Submit
			recordedJCT := *recorded.Wait + recorded.Duration
			relativeError := math.Abs(float64(simulatedJCT)/float64(recordedJCT) - 1)
			meanError += relativeError / float64(len(jobs))
		}
		assert.Less(t, meanError, 0.05, name)
	}
}
