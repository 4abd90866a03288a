package policy

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// A scenario is a random workload on a small cluster that it overloads.
type scenario struct {
	jobs      []*sim.Job
	changes   []sim.Change
	overrides Overrides
	strict    bool // turns backfill off
	explainID int
	// wrap, if non-nil, returns the scheduler that a user builds from the policy, and the policy in it.
	wrap func(*Policy) (sim.Scheduler, *Policy)
}

// newScenario draws times in multiples of ten minutes, so that many jobs tie.
func newScenario(r *rand.Rand) *scenario {
	const jobs = 60
	upTo := func(n int) sim.Time { return sim.Time(1+r.IntN(n)) * 10 * time.Minute }
	oneOf := func(names ...string) string { return names[r.IntN(len(names))] }
	sometimes := func() bool { return r.IntN(5) == 0 }

	s := &scenario{strict: sometimes(), explainID: r.IntN(2 * jobs)}
	s.overrides.Placement = oneOf("", "", "consolidate", "random")
	s.overrides.Admission = oneOf("", "", "load=4")

	needsCPUs := sometimes()
	needsNodes := sometimes()
	partitions := []map[string]bool{{"a": true, "b": true}, {"b": true, "c": true}}
	for id := range jobs {
		j := &sim.Job{ID: id, User: oneOf("a", "b", "c"), GPUs: 1 + r.IntN(6), Duration: upTo(12), Checkpoint: upTo(3)}
		j.Submit = sim.Time(id/4) * 10 * time.Minute
		j.Priority = float64(r.IntN(2))
		if sometimes() {
			j.Min = 1
			j.Max = 8
		}
		if sometimes() {
			j.Cancel = j.Submit + upTo(20)
		}
		if sometimes() {
			j.Limit = upTo(20)
		}
		if needsCPUs {
			j.CPUs = float64(r.IntN(4))
		}
		if needsNodes && sometimes() {
			j.AllowedNodes = partitions[r.IntN(len(partitions))]
		}
		s.jobs = append(s.jobs, j)
	}

	failure := upTo(30)
	s.changes = []sim.Change{{At: failure, Node: "a", GPU: -1}, {At: failure + upTo(6), Node: "a", GPU: -1, Up: true}}
	return s
}

// run returns the events and explanations of a simulation. If parksUntil is not [sim.Never], the policy stops
// parking jobs at the first event from then on.
func (s *scenario) run(t *testing.T, spec string, parksUntil sim.Time) []string {
	t.Helper()
	nodes := []sim.Node{{Name: "a", GPUs: 4, CPUs: 6}, {Name: "b", GPUs: 4, CPUs: 6}, {Name: "c", GPUs: 4, CPUs: 6}}
	cluster, err := sim.New(sim.FlatNetwork(10), nodes)
	require.NoError(t, err)
	costs := &sim.Constant{Cluster: cluster, Factor: 2}
	scheduler, err := New(spec, &Setup{Cluster: cluster, Costs: costs, Customize: s.overrides.Apply})
	require.NoError(t, err)
	p := scheduler.(*Policy)
	p.Launch.Strict = p.Launch.Strict || s.strict
	if s.wrap != nil {
		scheduler, p = s.wrap(p)
	}

	var log []string
	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    cluster,
		Scheduler:  scheduler,
		Costs:      costs,
		Submitters: []sim.Submitter{workload.FromJobs(s.jobs...).Submitter()},
		Changes:    s.changes,
		Until:      100 * time.Hour,
		ExplainID:  s.explainID,
		Explain:    func(at sim.Time, reason string) { log = append(log, fmt.Sprint(at, reason)) },
		Observe: func(e sim.Event) {
			if e.Job != nil {
				log = append(log, fmt.Sprint(e.At, e.Type, e.Job.ID, e.GPUs))
			}
			if e.At >= parksUntil {
				parksUntil = sim.Never
				wrapSort(t, p)
			}
		},
	})
	return append(log, fmt.Sprint(err))
}

// wrapSort replaces the function of p's order as a user might. It checks that the new function sees every
// admitted job.
func wrapSort(t *testing.T, p *Policy) {
	sort := p.Order.Sort
	p.Order.Sort = func(v *sim.View, jobs []*sim.JobState) []Claim {
		demand := 0
		for _, j := range jobs {
			demand += j.GPUs
		}
		require.Equal(t, p.demand, demand)
		return sort(v, jobs)
	}
}

// TestParkingKeepsSchedule compares each policy with the same policy without a backlog.
func TestParkingKeepsSchedule(t *testing.T) {
	variants := []string{"tiresias,promote=1", "runai,quota=3", "slurm,depth=4,size=5000,maxage=2h,limit=2h"}
	for _, spec := range slices.Concat(parkingPolicies, variants) {
		t.Run(spec, func(t *testing.T) {
			r := testenv.Rand(t)
			for range 15 {
				s := newScenario(r)
				want := s.run(t, spec, 0)
				require.Equal(t, want, s.run(t, spec, sim.Never))
				require.Equal(t, want, s.run(t, spec, 2*time.Hour), "after the order was replaced")
			}
		})
	}
}

// checkWrapped compares each policy with the same policy without a backlog, after wrapping both.
func checkWrapped(t *testing.T, wrap func(*Policy) (sim.Scheduler, *Policy)) {
	for _, spec := range parkingPolicies {
		t.Run(spec, func(t *testing.T) {
			r := testenv.Rand(t)
			for range 5 {
				s := newScenario(r)
				s.wrap = wrap
				require.Equal(t, s.run(t, spec, 0), s.run(t, spec, sim.Never))
			}
		})
	}
}

// A gapFiller is a user's scheduler that starts the newest job that fits whenever its policy decides nothing.
type gapFiller struct{ *Policy }

func (g gapFiller) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	decisions, next := g.Policy.Schedule(v)
	if len(decisions) > 0 {
		return decisions, next
	}

	for _, j := range slices.Backward(v.Waiting()) {
		if pool := v.Free().For(j.Job); pool.Usable() >= j.GPUs {
			return []sim.Decision{{Job: j, Alloc: FirstFree.Find(v, pool, requestedSize(j))}}, next
		}
	}
	return nil, next
}

func TestWrapperStartsParkedJobs(t *testing.T) {
	checkWrapped(t, func(p *Policy) (sim.Scheduler, *Policy) { return gapFiller{p}, p })
}

func TestCopiedPolicy(t *testing.T) {
	checkWrapped(t, func(p *Policy) (sim.Scheduler, *Policy) {
		copied := *p
		return &copied, &copied
	})
}

// TestSuitsTellsClosuresApart replaces an order with one that has the same code but other variables.
func TestSuitsTellsClosuresApart(t *testing.T) {
	orders := map[string]func(sortKey) Order{
		"function literal": func(key sortKey) Order { return By("", key) },
		"method value":     func(key sortKey) Order { return Order{Sort: newRanking("", key).sort} },
	}
	for name, orderBy := range orders {
		p := &Policy{Order: orderBy(requestedGPUs)}
		p.parking(steadyOrder{})
		assert.True(t, p.backlog.suits(p), name)

		p.Order = orderBy(remainingTime)
		assert.False(t, p.backlog.suits(p), name)
	}
}

func TestWrappedPreemptionSeesAllJobs(t *testing.T) {
	config, p := overloaded(t, "fifo", 50, 0)
	p.Preemption.Run = func(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
		require.Len(t, claims, len(v.Waiting())+len(v.Running()))
		return NoPreemption.Run(p, v, claims)
	}

	_, err := sim.Run(t.Context(), config)
	require.NoError(t, err)
}

// A script is a [sim.Executor] that returns a list of reports.
type script []*sim.Report

func (*script) Observe(sim.Event) {}

func (s *script) Wait(_ context.Context, until sim.Time) (*sim.Report, error) {
	if len(*s) == 0 || (*s)[0].At > until {
		return nil, nil
	}
	report := (*s)[0]
	*s = (*s)[1:]
	return report, nil
}

// TestReportsOfParkedJobs checks that a queued job moves ahead if it reports progress, and leaves the
// queue if it reports completion.
func TestReportsOfParkedJobs(t *testing.T) {
	cluster, err := sim.Uniform(1, 1, sim.FlatNetwork(10))
	require.NoError(t, err)
	var jobs []*sim.Job
	for id := range 4 {
		jobs = append(jobs, &sim.Job{ID: id, GPUs: 1, Duration: sim.Time(1+id) * time.Hour})
	}

	var started []int
	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    cluster,
		Scheduler:  preemptiveBy("shortest remaining time", remainingTime),
		Submitters: []sim.Submitter{workload.FromJobs(jobs...).Submitter()},
		Executor: &script{
			{At: 1 * time.Minute, Job: 1, Kind: sim.Completed},
			{At: 2 * time.Minute, Job: 3, Kind: sim.Progressed, Done: 0.5},
			{At: 3 * time.Minute, Job: 0, Kind: sim.Completed},
			{At: 4 * time.Minute, Job: 3, Kind: sim.Completed},
			{At: 5 * time.Minute, Job: 2, Kind: sim.Completed},
		},
		Observe: func(e sim.Event) {
			if e.Type == "start" {
				started = append(started, e.Job.ID)
			}
		},
	})
	require.NoError(t, err)
	assert.Equal(t, []int{0, 3, 2}, started)
}
