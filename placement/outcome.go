package placement

import (
	"errors"
	"fmt"
)

// Outcome is what became of a Hint: where the ranks really run.
type Outcome struct {
	// Actual is the innermost level at which all ranks share a domain, and Wanted the best that could hold them.
	Actual, Preferred string
	// Factor is how many times as long an AllReduce takes as at the level wanted.
	Factor float64
	// Violated is the level at which the hint requires them to be together, if they are not.
	Violated string
}

// Outcome compares the hint with the ranks' places, each as in "block=b1/rack=r7/node=n3". It fails if they do not tell enough.
func (h *Hint) Outcome(locations []string) (o Outcome, err error) {
	if len(h.Levels) < 2 || len(locations) == 0 {
		return o, errors.New("placement: a hint without levels, or no ranks")
	}
	actual := 0
	for ; actual < len(h.Levels)-1; actual++ {
		level, together := h.Levels[actual].Name, true
		first := Domain(locations[0], level)
		for rank, location := range locations {
			domain := Domain(location, level)
			if domain == "" {
				return o, fmt.Errorf("placement: rank %d says that it is in %q, which does not tell its %s", rank, location, level)
			}
			together = together && domain == first
		}
		if together {
			break
		}
	}
	o = Outcome{Actual: h.Levels[actual].Name, Preferred: h.Levels[actual].Name, Factor: 1}
	for _, w := range h.Levels[:actual] {
		if w.Required {
			o.Violated = w.Name
		}
	}
	for _, w := range h.Levels[:actual] {
		if w.Capacity >= len(locations) {
			o.Preferred = w.Name
			if w.AllReduceS > 0 {
				o.Factor = h.Levels[actual].AllReduceS / w.AllReduceS
			}
			break
		}
	}
	return o, nil
}

// String says it in a sentence.
func (o Outcome) String() string {
	switch {
	case o.Violated != "":
		return fmt.Sprintf("the scheduler has dropped the hint: it requires one %s, and the ranks have only the %s in common; AllReduce takes %.1f times as long as in one %s",
			o.Violated, o.Actual, o.Factor, o.Preferred)
	case o.Actual == o.Preferred:
		return fmt.Sprintf("all ranks are in one %s, as the hint wants", o.Actual)
	}
	return fmt.Sprintf("the hint prefers one %s, and the ranks have the %s in common; AllReduce takes %.1f times as long as there", o.Preferred, o.Actual, o.Factor)
}
