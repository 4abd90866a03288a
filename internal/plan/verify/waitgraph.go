package verify

import (
	"fmt"
	"slices"
	"strings"
)

// A waitGraph lists the steps that each step waits for: its data dependencies and the previous send on
// the same route. Receives are ordered through their sends.
type waitGraph struct {
	*messageGraph
	ends []int   // by step: the end of its list in flat
	flat []int32 // the concatenated lists
}

func newWaitGraph(mg *messageGraph) *waitGraph {
	steps := len(mg.rank)
	wg := &waitGraph{
		messageGraph: mg,
		ends:         make([]int, 0, steps),
		flat:         make([]int32, 0, 2*steps),
	}

	h := newHistory(mg.plan.Chunks)
	for rank := range mg.plan.Ranks {
		h.reset()
		wg.addRank(rank, h)
	}
	return wg
}

// addRank appends the lists of rank's steps. h must be empty.
func (wg *waitGraph) addRank(rank int, h *history) {
	first := wg.first[rank]
	for i, s := range wg.plan.Steps[rank] {
		// Dependencies within the rank come as indexes into its steps.
		start := len(wg.flat)
		wg.flat = h.appendDeps(wg.flat, int32(i), s)
		for k := start; k < len(wg.flat); k++ {
			wg.flat[k] += first
		}

		wg.flat = appendStep(wg.flat, wg.prevSend[first+int32(i)])
		wg.ends = append(wg.ends, len(wg.flat))
	}
}

// waitsOf returns the steps that step g waits for.
func (wg *waitGraph) waitsOf(g int32) []int32 {
	if g == 0 {
		return wg.flat[:wg.ends[0]]
	}
	return wg.flat[wg.ends[g-1]:wg.ends[g]]
}

// waitAt returns the kth step that event e waits for, or none past the last. A message waits for the
// lists of both its ends, one after the other.
func (wg *waitGraph) waitAt(e int32, k int) int32 {
	own := wg.waitsOf(e)
	if k < len(own) {
		return own[k]
	}
	if wg.match[e] == none {
		return none
	}

	k -= len(own)
	if other := wg.waitsOf(wg.match[e]); k < len(other) {
		return other[k]
	}
	return none
}

// A frame is an event on the depth-first search path and the index of its next edge.
type frame struct {
	event int32
	next  int
}

// order returns the events in a topological order, which is valid even if sends are synchronous. It
// returns a deadlock error if the graph has a cycle.
//
// It is a depth-first search that emits an event after all that the event waits for. The stack is
// explicit because a path can contain every step of the plan.
func (wg *waitGraph) order() ([]int32, error) {
	const (
		unseen = iota
		onPath
		done
	)
	state := make([]uint8, len(wg.rank)) // by event
	order := make([]int32, 0, len(wg.rank)/2)
	var path []frame

	for g := range int32(len(wg.rank)) {
		if start := wg.event(g); state[start] == unseen {
			state[start] = onPath
			path = append(path, frame{event: start})
		}

		for len(path) > 0 {
			top := &path[len(path)-1]
			awaited := wg.waitAt(top.event, top.next)
			top.next++
			if awaited == none {
				state[top.event] = done
				order = append(order, top.event)
				path = path[:len(path)-1]
				continue
			}

			e := wg.event(awaited)
			switch state[e] {
			case unseen:
				state[e] = onPath
				path = append(path, frame{event: e})
			case onPath:
				return nil, wg.deadlock(path, e)
			}
		}
	}
	return order, nil
}

// deadlock returns the error for the cycle from the last event of path back to e.
func (wg *waitGraph) deadlock(path []frame, e int32) error {
	start := slices.IndexFunc(path, func(f frame) bool { return f.event == e })
	cycle := path[start:]

	const maxListed = 8
	listed := cycle[:min(len(cycle), maxListed)]

	var b strings.Builder
	for _, f := range listed {
		b.WriteString(wg.describe(f.event))
		if other := wg.match[f.event]; other != none {
			b.WriteString(" with " + wg.describe(other))
		}
		b.WriteString(", which waits for ")
	}
	if omitted := len(cycle) - len(listed); omitted > 0 {
		fmt.Fprintf(&b, "%d more, the last of which waits for ", omitted)
	}
	return fmt.Errorf("schedule: deadlock: %sthe first", b.String())
}
