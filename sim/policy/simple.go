package policy

import (
	"maps"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// The policies that only order jobs.
var (
	fifo = Row{Name: "fifo", About: "who came first runs first, and nobody overtakes",
		Make: func(s *Setup) sim.Scheduler { return s.rounds(&Policy{Launch: Launch{Strict: true}}) }}

	backfill = Row{Name: "fifo-backfill", About: "who came first runs first, and others may fill what is left",
		Make: func(s *Setup) sim.Scheduler { return s.rounds(&Policy{}) }}

	smallest = Row{Name: "smallest", About: "who wants the fewest GPUs runs first",
		Make: func(s *Setup) sim.Scheduler {
			return s.rounds(&Policy{Order: By("fewest GPUs", size), Preemption: Everyone})
		}}

	srtf = Row{Name: "srtf", About: "who has the least time left runs first",
		Make: func(s *Setup) sim.Scheduler {
			return s.rounds(&Policy{Order: By("least time left", remaining), Preemption: Everyone})
		}}

	srsf = Row{Name: "srsf", About: "who has the least GPU time left runs first",
		Make: func(s *Setup) sim.Scheduler {
			return s.rounds(&Policy{Order: By("least GPU time left", service), Preemption: Everyone})
		}}

	las = Row{Name: "las", About: "who has run for the least time runs first", Options: []Option{{"round", "5m", "how often it looks"}},
		Make: func(s *Setup) sim.Scheduler {
			return s.rounds(&Policy{Order: By("least time attained", attained), Preemption: Everyone, Wake: Rounds(s.Span("round"))})
		}}
)

// rounds keeps p as it is, or gives it the ways of Blox: it looks every 300 s, stops jobs from the end of the order, and prefers for ever who has
// waited for a thousand hours.
func (s *Setup) rounds(p *Policy) *Policy {
	if s.As != "blox" {
		return p
	}
	const round, patience = 300 * time.Second, 1000 * time.Hour
	key := func(*sim.View, *sim.Active) float64 { return 0 }
	switch s.row.Name {
	case "las":
		key = attained
	case "srtf":
		key = remaining
	}
	idle, first := map[*sim.Active]sim.Time{}, map[*sim.Active]bool{} // since when jobs wait; those that are preferred
	sorted := By(p.Order.Name, func(v *sim.View, a *sim.Active) float64 {
		since, known := idle[a]
		switch {
		case !a.Waits():
			idle[a] = v.Now() + round // it may be stopped now, which counts from the next round on
		case !known:
			idle[a] = v.Now()
		case v.Now()-since >= patience:
			first[a] = true
		}
		if first[a] {
			return key(v, a) - 1e18
		}
		return key(v, a)
	})
	p.Order = Order{sorted.Name, func(v *sim.View, jobs []*sim.Active) []Claim {
		maps.DeleteFunc(idle, func(a *sim.Active, _ sim.Time) bool { return a.Ended })
		maps.DeleteFunc(first, func(a *sim.Active, _ bool) bool { return a.Ended })
		slices.SortFunc(jobs, func(a, b *sim.Active) int { return a.ID - b.ID }) // who is equal stands by number
		return sorted.Sort(v, jobs)
	}}
	p.Preemption, p.Wake, p.Launch.Strict = TheLast, Rounds(round), true
	return p
}
