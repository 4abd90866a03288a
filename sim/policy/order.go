package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// FIFO is who came first.
var FIFO = Order{"submitted", func(*sim.View, []*sim.JobState) []Claim { return nil }}

// By orders jobs by a key, the smallest first. Those with the same key stay as they were.
func By(name string, key func(v *sim.View, a *sim.JobState) float64) Order {
	type keyed struct {
		key float64
		*sim.JobState
	}
	var all []keyed
	return Order{name, func(v *sim.View, jobs []*sim.JobState) []Claim {
		all = all[:0]
		for _, a := range jobs {
			all = append(all, keyed{key(v, a), a})
		}
		slices.SortStableFunc(all, func(a, b keyed) int { return cmp.Compare(a.key, b.key) })
		for i := range all {
			jobs[i] = all[i].JobState
		}
		return nil
	}}
}

// The keys of common orders.
var (
	remaining = func(_ *sim.View, a *sim.JobState) float64 { return float64(a.Remaining()) }
	service   = func(_ *sim.View, a *sim.JobState) float64 { return float64(a.Remaining()) * float64(a.GPUs) }
	attained  = func(_ *sim.View, a *sim.JobState) float64 { return float64(a.RunTime()) }
	size      = func(_ *sim.View, a *sim.JobState) float64 { return float64(a.GPUs) }
)

// bySubmission orders jobs by submission, then by number.
func bySubmission(a, b *sim.JobState) int { return cmp.Or(cmp.Compare(a.Submit, b.Submit), a.ID-b.ID) }

// ranked orders jobs by a key, the smallest first, then by submission and number.
func ranked(name string, key func(v *sim.View, a *sim.JobState) float64) Order {
	by := By(name, key)
	return Order{name, func(v *sim.View, jobs []*sim.JobState) []Claim {
		slices.SortFunc(jobs, bySubmission)
		return by.Sort(v, jobs)
	}}
}

// idealRunTime is how many nanoseconds a job takes on GPUs of its own.
func idealRunTime(a *sim.JobState) float64 {
	if a.Duration > 0 {
		return float64(a.Duration)
	}
	return float64(a.RunTime() + a.Remaining())
}

// boolToInt is 1 for true, to compare by.
func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}
