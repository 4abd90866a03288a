package faults

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
)

// The violations that the recovery oracle looks for.
var (
	errSplitBrain = errors.New("split brain")
	errHang       = errors.New("hang")
	errWrong      = errors.New("wrong result")
	errLostRank   = errors.New("lost healthy rank")
)

// A history checks that the events of a job, in any order, describe a single sequence of groups.
type history struct {
	members map[int][]string // member IDs, by generation
	fences  map[int]uint64   // the fencing number, by generation
	agreed  map[int]uint64   // the result of Agree, by generation
}

func newHistory() history {
	return history{members: map[int][]string{}, fences: map[int]uint64{}, agreed: map[int]uint64{}}
}

// add records e. It returns an error if e reports a wrong result or contradicts an earlier event.
func (h history) add(e harness.Event) error {
	switch e.Kind {
	case harness.WrongResult:
		return fmt.Errorf("%w: %s", errWrong, e.Text)
	case harness.Agreed:
		return h.addAgreement(e.Generation, e.Flags)
	case harness.Joined, harness.Shrunk, harness.Grown:
		return errors.Join(h.addGroup(e.Generation, e.Members), h.addFence(e.Generation, e.Fence))
	default:
		return nil
	}
}

func (h history) addAgreement(generation int, flags uint64) error {
	if other, ok := h.agreed[generation]; ok && other != flags {
		return fmt.Errorf("%w: Agree returned both %#x and %#x in generation %d", errWrong, other, flags, generation)
	}
	h.agreed[generation] = flags
	return nil
}

func (h history) addGroup(generation int, members []string) error {
	if other, ok := h.members[generation]; ok && !slices.Equal(other, members) {
		return fmt.Errorf("%w: generation %d is both %v and %v", errSplitBrain, generation, other, members)
	}
	h.members[generation] = members
	return h.checkFencing()
}

// addFence checks that a generation has one fencing number, which exceeds those of the earlier ones.
func (h history) addFence(generation int, fence uint64) error {
	for otherGeneration, other := range h.fences {
		if cmp.Compare(fence, other) != cmp.Compare(generation, otherGeneration) {
			return fmt.Errorf("%w: Fence is %d in generation %d, and %d in generation %d",
				errSplitBrain, fence, generation, other, otherGeneration)
		}
	}
	h.fences[generation] = fence
	return nil
}

// checkFencing checks that no member returns after a generation that omitted it. Not every generation is
// reported, so it goes by positions in the sequence of known ones.
func (h history) checkFencing() error {
	generations := slices.Sorted(maps.Keys(h.members))
	lastPosition := map[string]int{} // by member ID
	for position, generation := range generations {
		for _, id := range h.members[generation] {
			last, seen := lastPosition[id]
			if seen && last != position-1 {
				return fmt.Errorf("%w: evicted member %s is in generation %d", errSplitBrain, id, generation)
			}
			lastPosition[id] = position
		}
	}
	return nil
}
