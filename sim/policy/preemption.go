package policy

import (
	"fmt"

	"github.com/ringo-ccl/ringo/sim"
)

// NoPreemption loses GPUs before the end.
var NoPreemption = Preemption{"nobody", func(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	pool := v.Free()
	for i, c := range claims {
		if pool.Total() == 0 {
			explain(v, claims[i:], func(x Claim) string { return fmt.Sprintf("it wants %d GPUs, and none is free", x.GPUs) })
			break
		}
		if !c.Waiting() {
			continue
		}
		d, result := p.place(v, pool, c)
		switch result {
		case placeOK:
			decisions = append(decisions, d)
			continue
		case placeDeferred:
			continue
		}
		explain(v, claims[i:i+1], func(Claim) string {
			return fmt.Sprintf("it wants %d GPUs, and of the %d free ones none will do", c.GPUs, pool.Total())
		})
		if p.Launch.Strict {
			explain(v, claims[i+1:], func(Claim) string { return fmt.Sprintf("job %d comes first and wants %d GPUs", c.ID, c.GPUs) })
			break
		}
	}
	return decisions
}}

// explain says why claims wait, where somebody asks.
func explain(v *sim.View, claims []Claim, reason func(Claim) string) {
	for _, c := range claims {
		if c.Waiting() && v.Explaining(c.JobState) {
			v.Explain(c.JobState, reason(c))
		}
	}
}

// Reallocate may lose GPUs to those who come first: at each look they are given out anew, in the order of the claims, and who keeps some keeps the
// same.
var Reallocate = Preemption{"everyone", func(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	pool, left := v.Free(), v.GPUs()
	var chosen []Claim
	for i, c := range claims {
		fits := c.GPUs > 0 && c.GPUs <= left && !(p.Launch.Strict && len(chosen) < i)
		if fits {
			left -= c.GPUs
			chosen = append(chosen, c)
		} else {
			explain(v, claims[i:i+1], func(Claim) string {
				return fmt.Sprintf("it wants %d GPUs, and those who come first leave %d", c.Job.GPUs, left)
			})
		}
		if !c.Waiting() && (!fits || !c.satisfied(v)) {
			pool.Release(c.Alloc)
			if !fits {
				decisions = append(decisions, sim.Decision{Job: c.JobState})
			}
		}
	}
	for _, c := range chosen {
		if !c.Waiting() && c.satisfied(v) {
			continue
		}
		if d, result := p.place(v, pool, c); result == placeOK {
			decisions = append(decisions, d)
		} else if !c.Waiting() {
			decisions = append(decisions, sim.Decision{Job: c.JobState})
		}
	}
	return decisions
}}

// PreemptLowest lose GPUs: for a job that does not fit, running ones are stopped from the end of the order until it does. If it never does,
// nobody behind it starts.
var PreemptLowest = Preemption{"the last", func(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	pool, last := v.Free(), len(claims)-1
	stopped := map[*sim.JobState]bool{}
	for i, c := range claims {
		if !c.Waiting() && !stopped[c.JobState] {
			continue
		}
		d, result := p.place(v, pool, c)
		for ; result == placeNoCapacity && last > i; last-- {
			if victim := claims[last]; !victim.Waiting() && !stopped[victim.JobState] {
				stopped[victim.JobState] = true
				pool.Release(victim.Alloc)
				decisions = append(decisions, sim.Decision{Job: victim.JobState})
				d, result = p.place(v, pool, c)
			}
		}
		if result == placeNoCapacity {
			explain(v, claims[i:], func(Claim) string {
				return fmt.Sprintf("job %d comes first and wants %d GPUs, and %d are free", c.ID, c.GPUs, pool.Total())
			})
			break
		}
		if result == placeOK {
			decisions = append(decisions, d)
		}
	}
	return decisions
}}
