package policy

import "github.com/ringo-ccl/ringo/sim"

// OnChange looks whenever a job has come or ended, or machines have changed.
var OnChange = Trigger{"on change",
	func(*sim.View) (bool, sim.Time) { return true, sim.Never },
	func(*sim.View, func(*sim.JobState) bool) sim.Time { return sim.Never },
}

// InRounds looks at the beginning of each round only, for an order that counts on w to hear who runs.
func (w Trigger) InRounds(length sim.Time) Trigger {
	rounds := Rounds(length)
	return Trigger{rounds.Name, rounds.Due, func(v *sim.View, runs func(*sim.JobState) bool) sim.Time {
		w.Next(v, runs)
		return rounds.Next(v, runs)
	}}
}

// Rounds looks at the beginning of each round of that length.
func Rounds(length sim.Time) Trigger {
	next := func(v *sim.View) sim.Time { return (v.Now()/length + 1) * length }
	return Trigger{"every " + length.String(),
		func(v *sim.View) (bool, sim.Time) { return v.Now()%length == 0, next(v) },
		func(v *sim.View, _ func(*sim.JobState) bool) sim.Time { return next(v) },
	}
}
