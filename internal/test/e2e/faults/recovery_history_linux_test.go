package faults

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
)

func TestHistory(t *testing.T) {
	group := func(kind harness.Kind, generation int, members ...string) harness.Event {
		return harness.Event{Kind: kind, Generation: generation, Members: members, Fence: uint64(100 + generation)}
	}
	tests := map[string]struct {
		events []harness.Event
		want   error
	}{
		"replacement": {
			events: []harness.Event{group(harness.Joined, 1, "a", "b"), group(harness.Grown, 4, "a", "c"), group(harness.Shrunk, 2, "a")},
		},
		"two successors": {
			events: []harness.Event{group(harness.Shrunk, 2, "a"), group(harness.Shrunk, 2, "b")},
			want:   errSplitBrain,
		},
		"no fencing": {
			events: []harness.Event{group(harness.Joined, 1, "a", "b"), group(harness.Grown, 3, "b"), group(harness.Shrunk, 2, "a")},
			want:   errSplitBrain,
		},
		"repeated fencing number": {
			events: []harness.Event{group(harness.Joined, 1, "a"), {Kind: harness.Shrunk, Generation: 2, Fence: 101}},
			want:   errSplitBrain,
		},
		"two fencing numbers": {
			events: []harness.Event{group(harness.Joined, 1), {Kind: harness.Joined, Generation: 1, Fence: 102}},
			want:   errSplitBrain,
		},
		"disagreement": {
			events: []harness.Event{{Kind: harness.Agreed, Flags: 1}, {Kind: harness.Agreed, Flags: 2}},
			want:   errWrong,
		},
		"wrong sum": {
			events: []harness.Event{{Kind: harness.WrongResult}},
			want:   errWrong,
		},
	}

	for name, test := range tests {
		h := newHistory()
		var errs []error
		for _, e := range test.events {
			errs = append(errs, h.add(e))
		}
		assert.ErrorIs(t, errors.Join(errs...), test.want, name)
	}
}
