package main

import (
	"context"
	"slices"
	"time"
)

const (
	// maxBatch is the most requests in one step. Further requests wait for a place.
	maxBatch = 64

	// idlePause is the time between the empty steps of an idle server, in which Grow admits replacements.
	// The workers spend it in a collective, so it must be well below the timeout.
	idlePause = 200 * time.Millisecond
)

// A request is the state of one answer. From its arrival until done is closed, only the batch may access it.
type request struct {
	ctx    context.Context // ends when the client disconnects
	steps  int
	state  vector
	tokens []int64
	done   chan struct{}
}

// A batch holds the running requests. They exist only on rank 0, so a worker takes nothing with it when it fails.
type batch struct {
	arrivals chan *request
	running  []*request
}

// next drops the requests whose clients have gone, admits new ones, and returns the states for the next step.
func (b *batch) next() []vector {
	b.running = slices.DeleteFunc(b.running, func(r *request) bool { return r.ctx.Err() != nil })

	if len(b.running) == 0 {
		select {
		case r := <-b.arrivals:
			b.running = append(b.running, r)
		case <-time.After(idlePause):
		}
	}
	for len(b.running) < maxBatch && len(b.arrivals) > 0 {
		b.running = append(b.running, <-b.arrivals)
	}

	states := make([]vector, len(b.running))
	for i, r := range b.running {
		states[i] = r.state
	}
	return states
}

// advance stores the states that a step has computed, and completes the requests that have all their tokens.
func (b *batch) advance(states []vector) {
	var unfinished []*request
	for i, r := range b.running {
		r.state = states[i]
		r.tokens = append(r.tokens, r.state[0])

		if len(r.tokens) < r.steps {
			unfinished = append(unfinished, r)
		} else {
			close(r.done)
		}
	}
	b.running = unfinished
}
