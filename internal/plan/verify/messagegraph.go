package verify

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A messageGraph matches the sends and receives of a plan. Steps are numbered globally, rank by
// rank; variables named g hold such numbers.
type messageGraph struct {
	plan  *schedule.Plan
	first []int32 // by rank: the number of its step 0
	rank  []int32 // by step: its rank
	match []int32 // by step: the other end of its message, or -1
	prev  []int32 // by step: the previous send to the same peer, or -1
	// signals maps a rank and signal number to the Signal step.
	signals [][]int32
}

// newMessageGraph matches the kth send from one rank to another with the kth receive. It fails if
// their chunks differ or either is missing. p must be well-formed.
func newMessageGraph(p *schedule.Plan) (*messageGraph, error) {
	mg := numberSteps(p)
	if err := mg.findSignals(); err != nil {
		return nil, err
	}
	links := mg.links()
	for r, steps := range p.Steps {
		for i, s := range steps {
			if !receives(s.Op) {
				continue
			}
			if problem := mg.pair(mg.first[r]+int32(i), links[route{s.Peer, r}]); problem != "" {
				return nil, mg.errorf(mg.first[r]+int32(i), "%s", problem)
			}
		}
	}
	return mg, mg.checkAllReceived()
}

// numberSteps returns a graph for p with no messages matched yet.
func numberSteps(p *schedule.Plan) *messageGraph {
	mg := &messageGraph{plan: p, first: make([]int32, p.Ranks)}
	total := int32(0)
	for r, steps := range p.Steps {
		mg.first[r] = total
		total += int32(len(steps))
	}
	mg.rank = make([]int32, total)
	mg.match = slices.Repeat([]int32{-1}, int(total))
	mg.prev = slices.Repeat([]int32{-1}, int(total))
	for r, steps := range p.Steps {
		for i := range steps {
			mg.rank[mg.first[r]+int32(i)] = int32(r)
		}
	}
	return mg
}

// findSignals indexes the signals. It fails unless they are numbered consecutively from 0 and every
// Await has a matching Signal.
func (mg *messageGraph) findSignals() error {
	p := mg.plan
	mg.signals = make([][]int32, p.Ranks)
	for r, steps := range p.Steps {
		for i, s := range steps {
			if s.Op != schedule.Signal {
				continue
			}
			if s.Lo != len(mg.signals[r]) {
				return mg.errorf(mg.first[r]+int32(i), "signal is out of sequence, want signal %d", len(mg.signals[r]))
			}
			mg.signals[r] = append(mg.signals[r], mg.first[r]+int32(i))
		}
	}
	for r, steps := range p.Steps {
		for i, s := range steps {
			if s.Op == schedule.Await && s.Lo >= len(mg.signals[s.Peer]) {
				return mg.errorf(mg.first[r]+int32(i), "rank %d has only %d signals", s.Peer, len(mg.signals[s.Peer]))
			}
		}
	}
	return nil
}

// A route identifies a sender and a receiver.
type route struct{ from, to int }

// link is the traffic on a route: its sends in program order, and how many of
// them have been paired with a receive.
type link struct {
	sends  []int32
	paired int
}

// links collects the sends of every route.
func (mg *messageGraph) links() map[route]*link {
	links := make(map[route]*link)
	for r, steps := range mg.plan.Steps {
		for i, s := range steps {
			if s.Op != schedule.Send {
				continue
			}
			l := links[route{r, s.Peer}]
			if l == nil {
				l = new(link)
				links[route{r, s.Peer}] = l
			}
			l.sends = append(l.sends, mg.first[r]+int32(i))
		}
	}
	return links
}

// pair matches receive g with the next send on l, which may be nil. It describes a mismatch or
// returns "".
func (mg *messageGraph) pair(g int32, l *link) (problem string) {
	if l == nil || l.paired == len(l.sends) {
		return fmt.Sprintf("rank %d has no matching send", mg.step(g).Peer)
	}
	send := l.sends[l.paired]
	if in, out := mg.step(g), mg.step(send); in.Lo != out.Lo || in.Hi != out.Hi {
		return "chunks differ from the matching send, " + mg.describe(send)
	}
	mg.match[g], mg.match[send] = send, g
	if l.paired > 0 {
		mg.prev[send] = l.sends[l.paired-1]
	}
	l.paired++
	return ""
}

// checkAllReceived returns an error if a send has no matching receive.
func (mg *messageGraph) checkAllReceived() error {
	for r, steps := range mg.plan.Steps {
		for i, s := range steps {
			if s.Op == schedule.Send && mg.match[mg.first[r]+int32(i)] < 0 {
				return mg.errorf(mg.first[r]+int32(i), "rank %d has no matching receive", s.Peer)
			}
		}
	}
	return nil
}

// step returns step number g.
func (mg *messageGraph) step(g int32) schedule.Step {
	r := mg.rank[g]
	return mg.plan.Steps[r][g-mg.first[r]]
}

// describe formats step g for error messages.
func (mg *messageGraph) describe(g int32) string {
	r := mg.rank[g]
	return fmt.Sprintf("rank %d step %d (%v)", r, g-mg.first[r], mg.step(g))
}

// errorf returns an error attributed to step g.
func (mg *messageGraph) errorf(g int32, format string, args ...any) error {
	return fmt.Errorf("schedule: %s: %s", mg.describe(g), fmt.Sprintf(format, args...))
}

// event returns the event that step g belongs to. A send and its receive form one event, identified
// by the lower step number.
func (mg *messageGraph) event(g int32) int32 {
	if m := mg.match[g]; m >= 0 && m < g {
		return m
	}
	return g
}
