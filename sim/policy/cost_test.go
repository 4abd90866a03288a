package policy

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// parkingPolicies lists the policies that have a backlog, with long rounds to keep the tests short.
var parkingPolicies = []string{
	"fifo", "fifo-backfill", "smallest", "srtf", "srsf", "las,round=30m", "tiresias", "tiresias-time", "gittins",
	"optimus,round=30m", "synergy,round=30m", "synergy,order=las,round=30m", "synergy,order=srtf,round=30m",
	"drs", "runai", "specon,every=30m", "slurm,period=30m",
}

// overloaded returns a simulation whose queue grows in proportion to the number of jobs. With 2 CPUs
// per GPU, the jobs leave half of the GPUs free.
func overloaded(tb testing.TB, spec string, jobs int, cpusPerGPU float64) (sim.Config, *Policy) {
	tb.Helper()
	var nodes []sim.Node
	for n := range 16 {
		nodes = append(nodes, sim.Node{Name: fmt.Sprint("n", n), GPUs: 8, CPUs: 8})
	}
	cluster, err := sim.New(sim.FlatNetwork(10), nodes)
	require.NoError(tb, err)

	trace, err := workload.Generate(workload.Spec{Mix: "gangs", Load: 3, Jobs: jobs, Users: 3, Seed: 1}, cluster.GPUs())
	require.NoError(tb, err)
	for _, j := range trace.Jobs {
		j.CPUs = cpusPerGPU
	}

	scheduler, err := New(spec, &Setup{Cluster: cluster, Costs: &sim.Constant{Cluster: cluster}})
	require.NoError(tb, err)

	config := sim.Config{Cluster: cluster, Scheduler: scheduler, Submitters: []sim.Submitter{trace.Submitter()}}
	return config, scheduler.(*Policy)
}

// countWork returns how often a simulation looks at a job, either in the list of a pass or in the backlog.
func countWork(t *testing.T, spec string, jobs int, cpusPerGPU float64) int {
	t.Helper()
	config, p := overloaded(t, spec, jobs, cpusPerGPU)
	work := 0

	next := p.Trigger.Next
	p.Trigger.Next = func(v *sim.View, runs func(*sim.JobState) bool) sim.Time {
		work += len(p.jobs)
		return next(v, runs)
	}

	// The backlog takes the key of each job that it visits or compares.
	key := p.backlog.order.key
	p.backlog.order.key = func(v *sim.View, j *sim.JobState) float64 {
		work++
		if key == nil {
			return 0
		}
		return key(v, j)
	}

	_, err := sim.Run(t.Context(), config)
	require.NoError(t, err)
	return work
}

// TestWorkGrowsWithJobs checks that a pass does not look at the whole queue. If it did, ten times the jobs
// would take about a hundred times the work.
func TestWorkGrowsWithJobs(t *testing.T) {
	check := func(t *testing.T, spec string, cpusPerGPU float64) {
		few := countWork(t, spec, 400, cpusPerGPU)
		many := countWork(t, spec, 4000, cpusPerGPU)
		assert.LessOrEqual(t, many, 15*few)
	}

	for _, spec := range parkingPolicies {
		t.Run(spec, func(t *testing.T) { check(t, spec, 0) })
	}
	for _, spec := range []string{"fifo-backfill", "srtf", "drs"} {
		t.Run(spec+" without enough CPUs", func(t *testing.T) { check(t, spec, 2) })
	}
}

// TestEqualNeedsShareClass gives each job its own map of speeds, as a table of throughputs does. With a class
// for each job, a pass would look at the whole queue.
func TestEqualNeedsShareClass(t *testing.T) {
	cluster, err := sim.New(sim.FlatNetwork(10), []sim.Node{{Name: "a", GPUs: 1, Type: "v100"}})
	require.NoError(t, err)
	var jobs []*sim.Job
	for id := range 10 {
		speeds := map[string]float64{"v100": float64(1 + id)}
		jobs = append(jobs, &sim.Job{ID: id, GPUs: 1, Duration: time.Hour, Speeds: speeds})
	}

	p := new(Policy).parking(steadyOrder{})
	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    cluster,
		Scheduler:  p,
		Submitters: []sim.Submitter{workload.FromJobs(jobs...).Submitter()},
		Until:      time.Minute,
	})
	require.NoError(t, err)
	assert.Len(t, p.backlog.classes, 1)
}

func BenchmarkOverloaded(b *testing.B) {
	for _, spec := range parkingPolicies {
		for _, jobs := range []int{2000, 20000} {
			b.Run(fmt.Sprintf("%s/jobs=%d", spec, jobs), func(b *testing.B) {
				for b.Loop() {
					config, _ := overloaded(b, spec, jobs, 0)
					_, err := sim.Run(b.Context(), config)
					require.NoError(b, err)
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*jobs), "ns/job")
			})
		}
	}
}
