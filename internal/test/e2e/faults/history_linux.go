package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/internal/test/e2e/faults/worker"
)

// The violations that the campaign looks for.
var (
	errSplitBrain = errors.New("split brain")
	errHang       = errors.New("hang")
	errWrong      = errors.New("wrong result")
	errLostRank   = errors.New("lost healthy rank")
)

// A history checks that the events of a job, in any order, describe a single sequence of groups.
type history struct {
	members map[int][]string // by generation
	agreed  map[int]uint64
}

func newHistory() history { return history{map[int][]string{}, map[int]uint64{}} }

func (h history) add(e *worker.Event) error {
	switch e.Kind {
	case worker.Wrong:
		return fmt.Errorf("%w: %s", errWrong, e.Text)
	case worker.Agreed:
		if other, ok := h.agreed[e.Generation]; ok && other != e.Flags {
			return fmt.Errorf("%w: Agree returned both %#x and %#x in generation %d", errWrong, other, e.Flags, e.Generation)
		}
		h.agreed[e.Generation] = e.Flags
	case worker.Entered:
		if other, ok := h.members[e.Generation]; ok && !slices.Equal(other, e.Members) {
			return fmt.Errorf("%w: generation %d is both %v and %v", errSplitBrain, e.Generation, other, e.Members)
		}
		h.members[e.Generation] = e.Members
		return h.checkFencing()
	default:
	}
	return nil
}

// checkFencing checks that no member returns after a generation that omitted it.
func (h history) checkFencing() error {
	last := map[string]int{}
	for i, generation := range slices.Sorted(maps.Keys(h.members)) {
		for _, id := range h.members[generation] {
			if seen, ok := last[id]; ok && seen != i-1 {
				return fmt.Errorf("%w: evicted member %s is in generation %d", errSplitBrain, id, generation)
			}
			last[id] = i
		}
	}
	return nil
}
