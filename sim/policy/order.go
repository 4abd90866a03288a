package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// Submitted is who came first.
var Submitted = Order{"submitted", func(*sim.View, []*sim.Active) []Claim { return nil }}

// By orders jobs by a key, the smallest first. Those with the same key stay as they were.
func By(name string, key func(v *sim.View, a *sim.Active) float64) Order {
	type keyed struct {
		key float64
		*sim.Active
	}
	var all []keyed
	return Order{name, func(v *sim.View, jobs []*sim.Active) []Claim {
		all = all[:0]
		for _, a := range jobs {
			all = append(all, keyed{key(v, a), a})
		}
		slices.SortStableFunc(all, func(a, b keyed) int { return cmp.Compare(a.key, b.key) })
		for i := range all {
			jobs[i] = all[i].Active
		}
		return nil
	}}
}

// The keys of common orders.
var (
	remaining = func(_ *sim.View, a *sim.Active) float64 { return float64(a.Remaining()) }
	service   = func(_ *sim.View, a *sim.Active) float64 { return float64(a.Remaining()) * float64(a.GPUs) }
	attained  = func(_ *sim.View, a *sim.Active) float64 { return float64(a.Attained()) }
	size      = func(_ *sim.View, a *sim.Active) float64 { return float64(a.GPUs) }
)

// earlier orders jobs by submission, then by number.
func earlier(a, b *sim.Active) int { return cmp.Or(cmp.Compare(a.Submit, b.Submit), a.ID-b.ID) }

// ranked orders jobs by a key, the smallest first, then by submission and number.
func ranked(name string, key func(v *sim.View, a *sim.Active) float64) Order {
	by := By(name, key)
	return Order{name, func(v *sim.View, jobs []*sim.Active) []Claim {
		slices.SortFunc(jobs, earlier)
		return by.Sort(v, jobs)
	}}
}

// alone is how many nanoseconds a job takes on GPUs of its own.
func alone(a *sim.Active) float64 {
	if a.Work > 0 {
		return float64(a.Work)
	}
	return float64(a.Attained() + a.Remaining())
}

// boolean is 1 for true, to compare by.
func boolean(b bool) int {
	if b {
		return 1
	}
	return 0
}
