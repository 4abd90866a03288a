package policy

import (
	"fmt"

	"github.com/ringo-ccl/ringo/sim"
)

// Nobody loses GPUs before the end.
var Nobody = Preemption{"nobody", func(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	room := v.Room()
	for i, c := range claims {
		if room.Total() == 0 {
			explain(v, claims[i:], func(x Claim) string { return fmt.Sprintf("it wants %d GPUs, and none is free", x.GPUs) })
			break
		}
		if !c.Waits() {
			continue
		}
		d, is := p.place(v, room, c)
		switch is {
		case starts:
			decisions = append(decisions, d)
			continue
		case patient:
			continue
		}
		explain(v, claims[i:i+1], func(Claim) string {
			return fmt.Sprintf("it wants %d GPUs, and of the %d free ones none will do", c.GPUs, room.Total())
		})
		if p.Launch.Strict {
			explain(v, claims[i+1:], func(Claim) string { return fmt.Sprintf("job %d comes first and wants %d GPUs", c.ID, c.GPUs) })
			break
		}
	}
	return decisions
}}

// explain says why claims wait, where somebody asks.
func explain(v *sim.View, claims []Claim, why func(Claim) string) {
	for _, c := range claims {
		if c.Waits() && v.Explains(c.Active) {
			v.Explain(c.Active, why(c))
		}
	}
}

// Everyone may lose GPUs to those who come first: at each look they are given out anew, in the order of the claims, and who keeps some keeps the
// same.
var Everyone = Preemption{"everyone", func(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	room, left := v.Room(), v.GPUs()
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
		if !c.Waits() && (!fits || !c.keeps(v)) {
			room.Give(c.On)
			if !fits {
				decisions = append(decisions, sim.Decision{Job: c.Active})
			}
		}
	}
	for _, c := range chosen {
		if !c.Waits() && c.keeps(v) {
			continue
		}
		if d, is := p.place(v, room, c); is == starts {
			decisions = append(decisions, d)
		} else if !c.Waits() {
			decisions = append(decisions, sim.Decision{Job: c.Active})
		}
	}
	return decisions
}}

// TheLast lose GPUs: for a job that does not fit, running ones are stopped from the end of the order until it does. If it never does,
// nobody behind it starts.
var TheLast = Preemption{"the last", func(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	room, last := v.Room(), len(claims)-1
	stopped := map[*sim.Active]bool{}
	for i, c := range claims {
		if !c.Waits() && !stopped[c.Active] {
			continue
		}
		d, is := p.place(v, room, c)
		for ; is == noRoom && last > i; last-- {
			if victim := claims[last]; !victim.Waits() && !stopped[victim.Active] {
				stopped[victim.Active] = true
				room.Give(victim.On)
				decisions = append(decisions, sim.Decision{Job: victim.Active})
				d, is = p.place(v, room, c)
			}
		}
		if is == noRoom {
			explain(v, claims[i:], func(Claim) string {
				return fmt.Sprintf("job %d comes first and wants %d GPUs, and %d are free", c.ID, c.GPUs, room.Total())
			})
			break
		}
		if is == starts {
			decisions = append(decisions, d)
		}
	}
	return decisions
}}
