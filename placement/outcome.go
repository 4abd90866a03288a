package placement

import (
	"errors"
	"fmt"
	"slices"
)

// Outcome compares a job's actual placement with its [Hint].
type Outcome struct {
	// Actual is the innermost level at which all ranks share a domain. Preferred is the innermost
	// level that could hold them.
	Actual, Preferred string
	// Factor is the predicted AllReduce time at Actual divided by the time at Preferred, or 0 if
	// the hint has no such times.
	Factor float64
	// Violated names the required level if the placement violates it, and is empty otherwise.
	Violated string
	// The remaining fields tell whether the ranks are more scattered within Preferred than necessary. Split
	// names the next inner level, such as "rack" if Preferred is "block". Domains is the number of racks that
	// the ranks occupy, and Fewest the number that could hold them. All three are zero if that inner level is
	// the node or does not exist.
	Split           string
	Domains, Fewest int
}

// Outcome compares the hint with the actual placement. locations must have one element per rank, even if
// several ranks share a pod or node. A location has the form "block=b1/rack=r7/node=n3". Outcome returns an
// error if a location lacks a level that the comparison needs.
func (h *Hint) Outcome(locations []string) (Outcome, error) {
	if len(h.Levels) < 2 || len(locations) == 0 {
		return Outcome{}, errors.New("placement: checking a hint requires at least two levels and one rank")
	}

	actual, err := h.commonLevel(locations)
	if err != nil {
		return Outcome{}, err
	}
	spanned := h.Levels[:actual] // the ranks occupy several domains of each of these levels
	preferred := slices.IndexFunc(spanned, func(pref Preference) bool { return pref.Capacity >= len(locations) })
	if preferred < 0 {
		preferred = actual
	}

	o := Outcome{
		Actual:    h.Levels[actual].Name,
		Preferred: h.Levels[preferred].Name,
		Factor:    h.slowdown(actual, preferred),
	}
	for _, pref := range spanned {
		if pref.Required {
			o.Violated = pref.Name
		}
	}

	// Do not compare the number of nodes with the fewest possible. A batch script may deliberately ask for more
	// nodes than its ranks need.
	if below := preferred - 1; below > nodeLevel {
		split := h.Levels[below]
		o.Split = split.Name
		o.Domains = countDomains(locations, split.Name)
		o.Fewest = split.Domains
	}
	return o, nil
}

// slowdown returns [Outcome.Factor] for two indexes of h.Levels.
func (h *Hint) slowdown(actual, preferred int) float64 {
	if actual == preferred {
		return 1
	}
	if seconds := h.Levels[preferred].AllReduceS; seconds > 0 {
		return h.Levels[actual].AllReduceS / seconds
	}
	return 0
}

func countDomains(locations []string, level string) int {
	domains := map[string]bool{}
	for _, location := range locations {
		domains[Domain(location, level)] = true
	}
	return len(domains)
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

// AsPreferred reports whether the placement is as close as the hint asks for.
func (o Outcome) AsPreferred() bool {
	scattered := o.Fewest > 0 && o.Domains > o.Fewest
	return o.Violated == "" && o.Actual == o.Preferred && !scattered
}

// String returns a one-line summary for logs.
func (o Outcome) String() string {
	switch {
	case o.AsPreferred():
		return fmt.Sprintf("all ranks are in one %s, as the hint prefers", o.Actual)
	case o.Violated != "":
		text := fmt.Sprintf("the scheduler ignored the hint: it requires one %s, but the ranks span the %s", o.Violated, o.Actual)
		if o.Factor != 0 {
			text += fmt.Sprintf("; AllReduce takes %.1f times as long as in one %s", o.Factor, o.Preferred)
		}
		return text
	case o.Actual == o.Preferred:
		return fmt.Sprintf("the hint prefers %d domains of the level %s, but the ranks span %d", o.Fewest, o.Split, o.Domains)
	default:
		text := fmt.Sprintf("the hint prefers one %s, but the ranks span the %s", o.Preferred, o.Actual)
		if o.Factor != 0 {
			text += fmt.Sprintf("; AllReduce takes %.1f times as long", o.Factor)
		}
		return text
	}
}
