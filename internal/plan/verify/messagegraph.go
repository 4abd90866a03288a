package verify

import (
	"fmt"
	"iter"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// none stands for an absent step or index.
const none = -1

// A messageGraph matches the sends and receives of a plan. Steps are numbered globally, rank by
// rank; variables named g hold such numbers.
//
// A send and its receive form one event, as if sends were synchronous. Every other step is an event
// of its own. An event has the number of its lower step; variables named e hold such numbers.
type messageGraph struct {
	plan     *schedule.Plan
	first    []int32 // by rank: the number of its step 0
	rank     []int32 // by step: its rank
	match    []int32 // by step: the other end of its message, or none
	prevSend []int32 // by step: the previous send to the same peer, or none
}

// newMessageGraph matches the kth send from one rank to another with the kth receive. It fails if
// their chunks differ or either is missing. p must be well-formed.
func newMessageGraph(p *schedule.Plan) (*messageGraph, error) {
	mg := numberSteps(p)
	channels := mg.channels()
	for g, s := range mg.steps() {
		if !receives(s.Op) {
			continue
		}
		c := channels[route{from: s.Peer, to: int(mg.rank[g])}]
		if err := mg.pair(g, c); err != nil {
			return nil, err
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
	for r, steps := range p.Steps {
		for i := range steps {
			mg.rank[mg.first[r]+int32(i)] = int32(r)
		}
	}

	mg.match = slices.Repeat([]int32{none}, int(total))
	mg.prevSend = slices.Repeat([]int32{none}, int(total))
	return mg
}

// A route identifies a sender and a receiver.
type route struct{ from, to int }

// A channel is the traffic on a route.
type channel struct {
	sends  []int32 // in program order
	paired int     // the number of sends that have been paired with a receive
}

// channels collects the sends of every route.
func (mg *messageGraph) channels() map[route]*channel {
	channels := make(map[route]*channel)
	for g, s := range mg.steps() {
		if s.Op != schedule.Send {
			continue
		}
		rt := route{from: int(mg.rank[g]), to: s.Peer}
		c := channels[rt]
		if c == nil {
			c = new(channel)
			channels[rt] = c
		}
		c.sends = append(c.sends, g)
	}
	return channels
}

// pair matches a receive with the next send on c, which is nil if the route has no sends.
func (mg *messageGraph) pair(recv int32, c *channel) error {
	in := mg.step(recv)
	if c == nil || c.paired == len(c.sends) {
		return mg.errorf(recv, "rank %d has no matching send", in.Peer)
	}
	send := c.sends[c.paired]
	if out := mg.step(send); in.Lo != out.Lo || in.Hi != out.Hi {
		return mg.errorf(recv, "chunks differ from the matching send, %s", mg.describe(send))
	}

	mg.match[recv] = send
	mg.match[send] = recv
	if c.paired > 0 {
		mg.prevSend[send] = c.sends[c.paired-1]
	}
	c.paired++
	return nil
}

// checkAllReceived returns an error if a send has no matching receive.
func (mg *messageGraph) checkAllReceived() error {
	for g, s := range mg.steps() {
		if s.Op == schedule.Send && mg.match[g] == none {
			return mg.errorf(g, "rank %d has no matching receive", s.Peer)
		}
	}
	return nil
}

// steps yields all steps with their numbers, in ascending order.
func (mg *messageGraph) steps() iter.Seq2[int32, schedule.Step] {
	return func(yield func(int32, schedule.Step) bool) {
		for g := range int32(len(mg.rank)) {
			if !yield(g, mg.step(g)) {
				return
			}
		}
	}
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

// event returns the event that step g belongs to.
func (mg *messageGraph) event(g int32) int32 {
	if other := mg.match[g]; other != none {
		return min(g, other)
	}
	return g
}
