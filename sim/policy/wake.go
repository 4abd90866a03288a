package policy

import "github.com/ringo-ccl/ringo/sim"

// OnChange looks whenever a job has come or ended, or machines have changed.
var OnChange = Wake{"on change",
	func(*sim.View) (bool, sim.Time) { return true, sim.Never },
	func(*sim.View, func(*sim.Active) bool) sim.Time { return sim.Never },
}

// InRounds looks at the beginning of each round only, for an order that counts on w to hear who runs.
func (w Wake) InRounds(length sim.Time) Wake {
	rounds := Rounds(length)
	return Wake{rounds.Name, rounds.Now, func(v *sim.View, runs func(*sim.Active) bool) sim.Time {
		w.Next(v, runs)
		return rounds.Next(v, runs)
	}}
}

// Rounds looks at the beginning of each round of that length.
func Rounds(length sim.Time) Wake {
	next := func(v *sim.View) sim.Time { return (v.Now()/length + 1) * length }
	return Wake{"every " + length.String(),
		func(v *sim.View) (bool, sim.Time) { return v.Now()%length == 0, next(v) },
		func(v *sim.View, _ func(*sim.Active) bool) sim.Time { return next(v) },
	}
}
