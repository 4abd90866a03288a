package main

import (
	"errors"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/e2e/faults/worker"
)

func TestHistory(t *testing.T) {
	group := func(generation int, members ...string) worker.Event {
		return worker.Event{Kind: worker.Entered, Generation: generation, Members: members}
	}
	for name, c := range map[string]struct {
		events []worker.Event
		want   error
	}{
		"replacement":    {[]worker.Event{group(1, "a", "b"), group(4, "a", "c"), group(2, "a")}, nil},
		"two successors": {[]worker.Event{group(2, "a"), group(2, "b")}, errSplitBrain},
		"no fencing":     {[]worker.Event{group(1, "a", "b"), group(3, "b"), group(2, "a")}, errSplitBrain},
		"disagreement":   {[]worker.Event{{Kind: worker.Agreed, Flags: 1}, {Kind: worker.Agreed, Flags: 2}}, errWrong},
		"wrong sum":      {[]worker.Event{{Kind: worker.Wrong}}, errWrong},
	} {
		h, err := newHistory(), error(nil)
		for _, e := range c.events {
			err = errors.Join(err, h.add(&e))
		}
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}
