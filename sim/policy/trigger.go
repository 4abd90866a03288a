package policy

import "github.com/ringo-ccl/ringo/sim"

// OnChange runs a scheduling pass on every arrival, completion, cancellation, failure and recovery.
var OnChange = Trigger{
	Name: "on change",
	Due:  func(*sim.View) (bool, sim.Time) { return true, sim.Never },
	Next: func(*sim.View, func(*sim.JobState) bool) sim.Time { return sim.Never },
}

// InRounds is like [Rounds] but still calls t.Next after each pass, because some components use
// that call to track running jobs.
func (t Trigger) InRounds(length sim.Time) Trigger {
	rounds := Rounds(length)
	return Trigger{
		Name: rounds.Name,
		Due:  rounds.Due,
		Next: func(v *sim.View, runs func(*sim.JobState) bool) sim.Time {
			t.Next(v, runs)
			return rounds.Next(v, runs)
		},
	}
}

// Rounds runs a scheduling pass at every multiple of length.
func Rounds(length sim.Time) Trigger {
	nextRound := func(v *sim.View) sim.Time {
		return (v.Now()/length + 1) * length
	}
	return Trigger{
		Name: "every " + length.String(),
		Due: func(v *sim.View) (bool, sim.Time) {
			roundStarts := v.Now()%length == 0
			return roundStarts, nextRound(v)
		},
		Next: func(v *sim.View, _ func(*sim.JobState) bool) sim.Time { return nextRound(v) },
	}
}
