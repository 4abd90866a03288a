package policy

import (
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// reallocation is one pass of [Reallocate] over jobs that need CPUs, memory or certain GPU types.
// A count of GPUs cannot tell which of them fit together, so they are placed one at a time. The same
// holds if a placement declines the free GPUs.
//
// A running job of lower priority keeps its GPUs until another job needs them. Its GPUs are
// therefore in available, which decides whether a job may run, but not in idle, from which jobs are
// placed.
type reallocation struct {
	policy    *Policy
	view      *sim.View
	idle      *sim.Pool              // not used by any job
	available *sim.Pool              // not used by a job of higher priority
	holding   map[*sim.JobState]bool // running jobs that still have their allocations
}

func reallocateByNode(p *Policy, v *sim.View, pool *sim.Pool, claims []Claim) []sim.Decision {
	r := reallocation{
		policy:    p,
		view:      v,
		idle:      pool,
		available: pool.Clone(),
		holding:   map[*sim.JobState]bool{},
	}
	for _, c := range claims {
		r.available.Release(c.Alloc)
		if c.satisfied(v) {
			r.holding[c.JobState] = true
		} else {
			r.idle.Release(c.Alloc)
		}
	}

	var decisions []sim.Decision
	blocked := false // an earlier job got no GPUs, and the policy does not backfill
	matters := func(c Claim) bool { return !blocked && (p.Launch.Strict || r.hasRoom(c)) }
	for c, lower := range p.inOrder(claims, matters) {
		d := c.withoutGPUs()
		if !blocked {
			d = r.decide(c, lower)
		}
		r.available.For(c.Job).Take(d.Alloc)
		blocked = p.Launch.Strict && d.Alloc == nil // a blocked job gets no GPUs, so this stays true

		if !slices.Equal(d.Alloc, c.Alloc) {
			decisions = append(decisions, d)
		}
	}
	return decisions
}

// decide returns the decision for c, which has priority over the claims in lower. It shrinks an
// elastic claim to the size that fits.
func (r *reallocation) decide(c Claim, lower []Claim) sim.Decision {
	unchanged := sim.Decision{Job: c.JobState, Alloc: c.Alloc}
	if r.holding[c.JobState] {
		return unchanged
	}
	if c.GPUs <= 0 {
		return c.withoutGPUs()
	}

	if !r.hasRoom(c) {
		explain(r.view, []Claim{c}, func(Claim) string {
			return "after higher-priority jobs, " + shortage(r.available, c)
		})
		return c.withoutGPUs()
	}

	// Shrinking may bring the claim back to the job's current size. The job then need not move.
	c.GPUs = min(c.GPUs, c.usable(r.view, r.available))
	if c.satisfied(r.view) {
		if kept := r.retake(c); kept {
			return unchanged
		}
	}
	return r.displace(c, lower)
}

// hasRoom reports whether the jobs of higher priority leave enough GPUs for c at its minimum size.
func (r *reallocation) hasRoom(c Claim) bool {
	// Total is checked first because it does not have to visit every node.
	minGPUs := min(c.GPUs, c.MinGPUs())
	return minGPUs <= r.available.Total() && minGPUs <= c.usable(r.view, r.available)
}

// displace places c on idle GPUs. If they do not suffice or its placement declines them, it takes the
// GPUs of the jobs in lower, last first.
func (r *reallocation) displace(c Claim, lower []Claim) sim.Decision {
	var displaced []Claim
	d, result := r.policy.place(r.view, r.idle, c)
	for _, victim := range slices.Backward(lower) {
		if result == placeOK {
			break
		}
		if r.holding[victim.JobState] {
			displaced = append(displaced, victim)
			r.idle.Release(victim.Alloc)
			d, result = r.policy.place(r.view, r.idle, c)
		}
	}

	// Victims whose resources c did not use after all get them back, highest priority first. The
	// others are placed anew when their turn comes.
	for _, victim := range slices.Backward(displaced) {
		r.holding[victim.JobState] = r.retake(victim)
	}

	if result != placeOK {
		return c.withoutGPUs()
	}
	return d
}

// retake gives a running job its current allocation if that is idle, and reports whether it did.
func (r *reallocation) retake(c Claim) bool {
	if !r.idle.For(c.Job).Fits(c.Alloc) {
		return false
	}
	r.idle.Take(c.Alloc)
	return true
}
