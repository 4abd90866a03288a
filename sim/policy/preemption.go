package policy

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// NoPreemption lets running jobs keep their GPUs until they complete.
var NoPreemption = Preemption{Name: "none", Run: startQueued}

// startQueued starts the queued jobs that fit on the free GPUs, in priority order.
func startQueued(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	var decisions []sim.Decision
	pool := v.Free()
	matters := func(c Claim) bool { return p.Launch.Strict || hasUsable(pool.For(c.Job), c.GPUs) }
	for c, later := range p.inOrder(claims, matters) {
		if pool.Total() == 0 {
			noneFree := func(queued Claim) string {
				return fmt.Sprintf("needs %d GPUs, but none are free", queued.GPUs)
			}
			explain(v, []Claim{c}, noneFree)
			explain(v, later, noneFree)
			break
		}
		if !c.Waiting() {
			continue
		}

		d, result := p.place(v, pool, c)
		if result == placeOK {
			decisions = append(decisions, d)
			continue
		}

		// A placement that defers a job gives the reason itself.
		if result == placeNoCapacity && v.Explaining(c.JobState) {
			v.Explain(c.JobState, shortage(pool, c))
		}
		if p.Launch.Strict {
			explain(v, later, func(Claim) string {
				return fmt.Sprintf("blocked by job %s, which needs %d GPUs", c.Label(), c.GPUs)
			})
			break
		}
	}
	return decisions
}

// Reallocate grants claims in priority order on every pass and preempts jobs that no longer fit. A
// job whose allocation still satisfies its claim is not moved, unless the placement of a job of higher
// priority declines the free GPUs and accepts that job's.
var Reallocate = Preemption{Name: "reallocate", Run: reallocate}

func reallocate(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	pool := v.Free()
	constrained := func(c Claim) bool { return pool.Constrains(c.Job) }
	if p.backlog.hasConstrained() || slices.ContainsFunc(claims, constrained) {
		return reallocateByNode(p, v, pool, claims)
	}
	return reallocateByCount(p, v, pool, claims)
}

// reallocateByCount is one pass of [Reallocate] over jobs that need nothing but GPUs.
func reallocateByCount(p *Policy, v *sim.View, pool *sim.Pool, claims []Claim) []sim.Decision {
	// Select the jobs to run by counting GPUs as if the cluster were empty. Nothing is placed until
	// all the jobs that stop or move have returned their GPUs to the pool.
	var decisions []sim.Decision
	var granted []Claim // except those that keep their GPUs
	left := v.GPUs()
	blocked := false // an earlier claim was refused, and the policy does not backfill
	matters := func(c Claim) bool { return !blocked && (c.GPUs <= left || p.Launch.Strict) }
	for c := range p.inOrder(claims, matters) {
		if fits := c.GPUs > 0 && c.GPUs <= left; fits && !blocked {
			left -= c.GPUs
			if !c.satisfied(v) {
				granted = append(granted, c)
				pool.Release(c.Alloc)
			}
			continue
		}

		blocked = p.Launch.Strict
		explain(v, []Claim{c}, func(Claim) string {
			return fmt.Sprintf("needs %d GPUs, but higher-priority jobs leave %d", c.Job.GPUs, left)
		})
		if !c.Waiting() {
			pool.Release(c.Alloc)
			decisions = append(decisions, c.withoutGPUs())
		}
	}

	for _, c := range granted {
		d, result := p.place(v, pool, c)
		switch {
		case result == placeOK:
			decisions = append(decisions, d)
		case result == placeDeferred:
			// Counting has made room for a job that does not take it. Start over, one job at a time.
			return reallocateByNode(p, v, v.Free(), claims)
		case !c.Waiting(): // its old GPUs were released above
			decisions = append(decisions, c.withoutGPUs())
		}
	}
	return decisions
}

// PreemptLowest preempts running jobs, lowest priority first, until a queued job fits. A job that
// still does not fit blocks all jobs behind it.
var PreemptLowest = Preemption{Name: "lowest priority first", Run: preemptLowest}

// preemptLowest walks the claims from both ends: it starts jobs from the front and takes victims
// from the back. As in Blox, a preemption stands even if it does not make enough room.
func preemptLowest(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	stopped := map[*sim.JobState]bool{}
	holdsGPUs := func(c Claim) bool {
		return !c.Waiting() && !stopped[c.JobState]
	}

	var decisions []sim.Decision
	pool := v.Free()
	nextVictim := len(claims) - 1
	for i, c := range claims {
		if holdsGPUs(c) {
			continue
		}

		// c is queued, or is a victim of this pass and may start again.
		d, result := p.place(v, pool, c)
		for result == placeNoCapacity && nextVictim > i {
			victim := claims[nextVictim]
			nextVictim--
			if !holdsGPUs(victim) {
				continue
			}
			stopped[victim.JobState] = true
			pool.Release(victim.Alloc)
			decisions = append(decisions, victim.withoutGPUs())
			d, result = p.place(v, pool, c)
		}

		if result == placeNoCapacity {
			explain(v, claims[i:], func(Claim) string {
				return fmt.Sprintf("job %s at the head of the queue needs %d GPUs, but %d are free", c.Label(), c.GPUs, pool.Total())
			})
			break
		}
		if result == placeOK { // a job that waits for a better placement blocks no other
			decisions = append(decisions, d)
		}
	}
	return decisions
}

// explain reports a reason for the job being explained, if it is queued and among claims.
func explain(v *sim.View, claims []Claim, reason func(Claim) string) {
	for _, c := range claims {
		if c.Waiting() && v.Explaining(c.JobState) {
			v.Explain(c.JobState, reason(c))
		}
	}
}

// shortage explains why c does not fit in pool.
func shortage(pool *sim.Pool, c Claim) string {
	usable := pool.For(c.Job).Usable()
	if usable < pool.Total() {
		return fmt.Sprintf("needs %d GPUs, but only %d of the %d free GPUs have the type, CPUs and memory it requires",
			c.GPUs, usable, pool.Total())
	}
	return fmt.Sprintf("needs %d GPUs, but does not fit on the %d free GPUs", c.GPUs, pool.Total())
}
