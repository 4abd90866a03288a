package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// FIFO keeps jobs in submission order.
var FIFO = Order{
	Name: "fifo",
	Sort: func(*sim.View, []*sim.JobState) []Claim { return nil },
}

// By returns an Order that stably sorts jobs by ascending key.
func By(name string, key func(v *sim.View, j *sim.JobState) float64) Order {
	keepOrder := func(_, _ *sim.JobState) int { return 0 }
	return sortedBy(name, key, keepOrder)
}

// sortedFunc returns an Order that stably sorts jobs with compare.
func sortedFunc(name string, compare func(a, b *sim.JobState) int) Order {
	sort := func(_ *sim.View, jobs []*sim.JobState) []Claim {
		slices.SortStableFunc(jobs, compare)
		return nil
	}
	return Order{Name: name, Sort: sort}
}

// A sortKey ranks a job. Jobs with smaller keys come first.
type sortKey func(v *sim.View, j *sim.JobState) float64

// A keyedJob is a job and the value of its sortKey.
type keyedJob struct {
	key float64
	job *sim.JobState
}

// sortedBy is like [By] but breaks ties with breakTie. It is fast if the previous order still holds.
// It calls key exactly once per job and pass, so key may update state.
func sortedBy(name string, key sortKey, breakTie func(a, b *sim.JobState) int) Order {
	compare := func(a, b keyedJob) int {
		if a.key == b.key {
			return breakTie(a.job, b.job)
		}
		return cmp.Compare(a.key, b.key)
	}

	var keyed []keyedJob // reused between passes
	sort := func(v *sim.View, jobs []*sim.JobState) []Claim {
		keyed = keyed[:0]
		for _, j := range jobs {
			keyed = append(keyed, keyedJob{key(v, j), j})
		}
		slices.SortStableFunc(keyed, compare)
		for i := range keyed {
			jobs[i] = keyed[i].job
		}
		return nil
	}
	return Order{Name: name, Sort: sort}
}

// Common sort keys. Times are in nanoseconds.

func requestedGPUs(_ *sim.View, j *sim.JobState) float64   { return float64(j.GPUs) }
func attainedTime(_ *sim.View, j *sim.JobState) float64    { return float64(j.RunTime()) }
func attainedService(_ *sim.View, j *sim.JobState) float64 { return float64(j.GPUTime()) }
func remainingTime(_ *sim.View, j *sim.JobState) float64   { return float64(j.Remaining()) }

func remainingService(_ *sim.View, j *sim.JobState) float64 {
	return float64(j.Remaining()) * float64(j.GPUs)
}

// bySubmission compares jobs by submission time, then by ID.
func bySubmission(a, b *sim.JobState) int {
	return cmp.Or(cmp.Compare(a.Submit, b.Submit), a.ID-b.ID)
}

// ranked is like [By] but breaks ties with bySubmission.
func ranked(name string, key sortKey) Order {
	return sortedBy(name, key, bySubmission)
}

// idealRunTime returns j's run time on an idle cluster in nanoseconds, or an estimate if the job
// has no Duration.
func idealRunTime(j *sim.JobState) float64 {
	if j.Duration > 0 {
		return float64(j.Duration)
	}
	return float64(j.RunTime() + j.Remaining())
}

// trueFirst is a comparison function that sorts true before false.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	default:
		return 1
	}
}

// direction is the direction of a sort.
type direction int

const (
	ascending  direction = 1
	descending direction = -1
)

// compare is a comparison function that sorts in direction d.
func (d direction) compare(a, b int) int {
	return int(d) * cmp.Compare(a, b)
}
