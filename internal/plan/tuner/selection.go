package tuner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Auto is the algorithm name that leaves the choice to the tuner.
const Auto = "auto"

// A Selection maps collectives to the algorithms that the user requires for them.
type Selection map[schedule.Collective]string

// ParseSelection parses a comma-separated list. An entry "ring" applies to all collectives, and an
// entry "allreduce:ring" to one. Later entries override earlier ones.
func ParseSelection(text string) (Selection, error) {
	s := Selection{}
	for entry := range strings.SplitSeq(text, ",") {
		collectives := schedule.Collectives()
		name := strings.TrimSpace(entry)
		if prefix, rest, ok := strings.Cut(name, ":"); ok {
			c, err := schedule.ParseCollective(prefix)
			if err != nil {
				return nil, fmt.Errorf("algorithm %q: %w", entry, err)
			}
			collectives = []schedule.Collective{c}
			name = rest
		}

		if valid := namesFor(collectives...); name != Auto && !slices.Contains(valid, name) {
			return nil, fmt.Errorf("unknown algorithm %q; want auto, %s", entry, strings.Join(valid, ", "))
		}
		for _, c := range collectives {
			s[c] = name
		}
	}
	return s, nil
}

// Reordering returns a selected algorithm that does not reduce in rank order, or "".
func (s Selection) Reordering() string {
	for _, a := range algorithms {
		for _, c := range a.collectives {
			if s[c] == a.name && c.Reduces() && !a.rankOrder {
				return a.name
			}
		}
	}
	return ""
}
