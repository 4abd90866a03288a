package placement

import (
	"errors"
	"fmt"
)

// Outcome compares a job's actual placement with its [Hint].
type Outcome struct {
	// Actual is the innermost level at which all ranks share a domain. Preferred is the innermost
	// level that could hold them.
	Actual, Preferred string
	// Factor is the predicted AllReduce time at Actual divided by the time at Preferred.
	Factor float64
	// Violated names the required level if the placement violates it, and is empty otherwise.
	Violated string
}

// Outcome compares the hint with the ranks' locations, which have the form
// "block=b1/rack=r7/node=n3". It returns an error if a location lacks a level needed for the
// comparison.
func (h *Hint) Outcome(locations []string) (o Outcome, err error) {
	if len(h.Levels) < 2 || len(locations) == 0 {
		return o, errors.New("placement: checking a hint requires at least two levels and one rank")
	}

	actual, err := h.commonLevel(locations)
	if err != nil {
		return o, err
	}
	o = Outcome{Actual: h.Levels[actual].Name, Preferred: h.Levels[actual].Name, Factor: 1}

	// The ranks span several domains of each inner level.
	for _, pref := range h.Levels[:actual] {
		if pref.Required {
			o.Violated = pref.Name
		}
	}

	// The innermost of them that could have held the ranks is the preferred one.
	for _, pref := range h.Levels[:actual] {
		if pref.Capacity >= len(locations) {
			o.Preferred = pref.Name
			if pref.AllReduceS > 0 {
				o.Factor = h.Levels[actual].AllReduceS / pref.AllReduceS
			}
			break
		}
	}
	return o, nil
}

// commonLevel returns the index of the innermost level at which all locations share a domain.
func (h *Hint) commonLevel(locations []string) (int, error) {
	cluster := len(h.Levels) - 1
	for i, level := range h.Levels[:cluster] {
		first := Domain(locations[0], level.Name)
		together := true
		for rank, location := range locations {
			domain := Domain(location, level.Name)
			if domain == "" {
				return 0, fmt.Errorf("placement: rank %d has location %q, which does not name a %s", rank, location, level.Name)
			}
			together = together && domain == first
		}

		if together {
			return i, nil
		}
	}
	return cluster, nil
}

// String returns a one-line summary for logs.
func (o Outcome) String() string {
	switch {
	case o.Violated != "":
		return fmt.Sprintf("the scheduler ignored the hint: it requires one %s, but the ranks span the %s; "+
			"AllReduce takes %.1f times as long as in one %s",
			o.Violated, o.Actual, o.Factor, o.Preferred)
	case o.Actual == o.Preferred:
		return fmt.Sprintf("all ranks are in one %s, as the hint prefers", o.Actual)
	}
	return fmt.Sprintf("the hint prefers one %s, but the ranks span the %s; AllReduce takes %.1f times as long",
		o.Preferred, o.Actual, o.Factor)
}
