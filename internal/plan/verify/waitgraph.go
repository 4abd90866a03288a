package verify

import (
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A waitGraph lists the steps that each step waits for: its data dependencies, the previous send on
// the same link, and for an Await the matching Signal. Receives are ordered through their sends.
type waitGraph struct {
	*messageGraph
	ends []int   // by step: the end of its list in flat
	flat []int32 // the concatenated lists
}

func newWaitGraph(mg *messageGraph) *waitGraph {
	ws := &waitGraph{messageGraph: mg, ends: make([]int, 0, len(mg.rank)), flat: make([]int32, 0, 2*len(mg.rank))}
	h := newHistory(mg.plan.Chunks)
	direct := usesSharedMemory(mg.plan)
	for r, steps := range mg.plan.Steps {
		h.reset()
		first := mg.first[r]
		phase := phases{last: -1}
		for i, s := range steps {
			start := len(ws.flat)
			ws.flat = h.appendDeps(ws.flat, int32(i), s, r)
			if direct {
				ws.flat = phase.appendDeps(ws.flat, int32(i), s)
			}
			for k := range ws.flat[start:] {
				ws.flat[start+k] += first
			}
			if prev := mg.prev[first+int32(i)]; prev >= 0 {
				ws.flat = append(ws.flat, prev)
			}
			if s.Op == schedule.Await {
				ws.flat = append(ws.flat, mg.signals[s.Peer][s.Lo])
			}
			ws.ends = append(ws.ends, len(ws.flat))
		}
	}
	return ws
}

// phases tracks one rank's alternation between shared-memory steps and messages, as described in
// the package comment.
type phases struct {
	last     int32   // the latest shared-memory step, or -1
	messages []int32 // steps since then
	flow     bool    // currently in a message phase
}

// appendDeps appends the dependencies that phase ordering imposes on step i.
func (p *phases) appendDeps(deps []int32, i int32, s schedule.Step) []int32 {
	if !isCompute(s.Op) {
		p.flow = !s.Op.IsSharedMemory()
	}
	if p.last >= 0 {
		deps = append(deps, p.last)
	}
	if p.flow {
		p.messages = append(p.messages, i)
		return deps
	}
	deps = append(deps, p.messages...)
	p.messages, p.last = p.messages[:0], i
	return deps
}

// waitsOf returns the steps that step g waits for.
func (ws *waitGraph) waitsOf(g int32) []int32 {
	if g == 0 {
		return ws.flat[:ws.ends[0]]
	}
	return ws.flat[ws.ends[g-1]:ws.ends[g]]
}

// at returns the k-th step that event e waits for at either end, or -1 past the
// last.
func (ws *waitGraph) at(e int32, k int) int32 {
	list := ws.waitsOf(e)
	if k < len(list) {
		return list[k]
	}
	k -= len(list)
	if m := ws.match[e]; m >= 0 {
		if list = ws.waitsOf(m); k < len(list) {
			return list[k]
		}
	}
	return -1
}

// A frame is an event on the depth-first search path and the index of its next edge.
type frame struct {
	event int32
	next  int
}

// order returns the events in a topological order, which is valid even if sends are synchronous. It
// returns a deadlock error if the graph has a cycle.
func (ws *waitGraph) order() ([]int32, error) {
	const (
		unseen = iota
		onPath
		done
	)
	state := make([]uint8, len(ws.rank))
	order := make([]int32, 0, len(ws.rank)/2)
	var path []frame
	for g := range state {
		if e := ws.event(int32(g)); state[e] == unseen {
			state[e] = onPath
			path = append(path, frame{event: e})
		}
		for len(path) > 0 {
			top := &path[len(path)-1]
			g := ws.at(top.event, top.next)
			top.next++
			if g < 0 {
				state[top.event] = done
				order = append(order, top.event)
				path = path[:len(path)-1]
				continue
			}
			switch e := ws.event(g); state[e] {
			case unseen:
				state[e] = onPath
				path = append(path, frame{event: e})
			case onPath:
				return nil, ws.deadlock(path, e)
			}
		}
	}
	return order, nil
}

// deadlock returns the error for the cycle from the last event of path back to e.
func (ws *waitGraph) deadlock(path []frame, e int32) error {
	for path[0].event != e {
		path = path[1:]
	}
	const limit = 8 // events listed in the error
	more := ""
	if len(path) > limit {
		more = fmt.Sprintf("%d more, the last of which waits for ", len(path)-limit)
		path = path[:limit]
	}
	var b strings.Builder
	for _, f := range path {
		b.WriteString(ws.describe(f.event))
		if m := ws.match[f.event]; m >= 0 {
			b.WriteString(" with " + ws.describe(m))
		}
		b.WriteString(", which waits for ")
	}
	return fmt.Errorf("schedule: deadlock: %v%vthe first", &b, more)
}
