package policy

import (
	"maps"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// The policies that only order jobs.
var (
	fifo = Definition{Name: "fifo", Description: "who came first runs first, and nobody overtakes",
		New: func(s *Setup) sim.Scheduler { return s.emulateBlox(&Policy{Launch: Launch{Strict: true}}) }}

	backfill = Definition{Name: "fifo-backfill", Description: "who came first runs first, and others may fill what is left",
		New: func(s *Setup) sim.Scheduler { return s.emulateBlox(&Policy{}) }}

	smallest = Definition{Name: "smallest", Description: "who wants the fewest GPUs runs first",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(&Policy{Order: By("fewest GPUs", size), Preemption: Reallocate})
		}}

	srtf = Definition{Name: "srtf", Description: "who has the least time left runs first",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(&Policy{Order: By("least time left", remaining), Preemption: Reallocate})
		}}

	srsf = Definition{Name: "srsf", Description: "who has the least GPU time left runs first",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(&Policy{Order: By("least GPU time left", service), Preemption: Reallocate})
		}}

	las = Definition{Name: "las", Description: "who has run for the least time runs first", Options: []Option{{"round", "5m", "how often it looks"}},
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(&Policy{Order: By("least time attained", attained), Preemption: Reallocate, Trigger: Rounds(s.Duration("round"))})
		}}
)

// emulateBlox keeps p as it is, or gives it the ways of Blox: it looks every 300 s, stops jobs from the end of the order, and prefers for ever who has
// waited for a thousand hours.
func (s *Setup) emulateBlox(p *Policy) *Policy {
	if s.Emulate != "blox" {
		return p
	}
	const round, starvationLimit = 300 * time.Second, 1000 * time.Hour
	key := func(*sim.View, *sim.JobState) float64 { return 0 }
	switch s.def.Name {
	case "las":
		key = attained
	case "srtf":
		key = remaining
	}
	idle, starving := map[*sim.JobState]sim.Time{}, map[*sim.JobState]bool{} // since when jobs wait; those that are preferred
	sorted := By(p.Order.Name, func(v *sim.View, a *sim.JobState) float64 {
		since, known := idle[a]
		switch {
		case !a.Waiting():
			idle[a] = v.Now() + round // it may be stopped now, which counts from the next round on
		case !known:
			idle[a] = v.Now()
		case v.Now()-since >= starvationLimit:
			starving[a] = true
		}
		if starving[a] {
			return key(v, a) - 1e18
		}
		return key(v, a)
	})
	p.Order = Order{sorted.Name, func(v *sim.View, jobs []*sim.JobState) []Claim {
		maps.DeleteFunc(idle, func(a *sim.JobState, _ sim.Time) bool { return a.Ended })
		maps.DeleteFunc(starving, func(a *sim.JobState, _ bool) bool { return a.Ended })
		slices.SortFunc(jobs, func(a, b *sim.JobState) int { return a.ID - b.ID }) // who is equal stands by number
		return sorted.Sort(v, jobs)
	}}
	p.Preemption, p.Trigger, p.Launch.Strict = PreemptLowest, Rounds(round), true
	return p
}
