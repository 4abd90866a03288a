package verify

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A Round is a set of transfers that can run at the same time, and the local steps that follow.
type Round struct {
	Transfers []Transfer
	Updates   []Update // in order; a later one for the same chunk replaces an earlier one
}

// A Transfer moves the chunks [Lo, Hi) between ranks, as a message or through shared memory.
type Transfer struct {
	From, To, Lo, Hi int
	Reduces          bool // the receiver uses the data as an operand
}

// An Update gives the new contents of a rank's chunk, or of its accumulator while that is in use.
type Update struct {
	Rank, Chunk int
	Inputs      []int // ranks whose inputs it contains, ascending
	Final       bool  // it is the rank's result
}

// Replay verifies p like [Check] and executes it in rounds, each transfer as early as possible. Round
// 0 has no transfers and sets the initial contents.
func Replay(p schedule.Plan) ([]Round, error) {
	checked, err := simulate(&p)
	if err != nil {
		return nil, err
	}
	events, err := newWaitGraph(checked.messageGraph).rounds()
	if err != nil {
		return nil, err
	}
	sim, rounds := newSimulator(checked.messageGraph), make([]Round, len(events))
	for rank := range p.Ranks {
		rounds[0].Updates = sim.appendUpdates(rounds[0].Updates, rank, 0, p.Chunks)
	}
	for i := range rounds {
		for _, e := range events[i] {
			if err := sim.run([]int32{e}); err != nil {
				return nil, err
			}
			t := sim.transfer(e)
			if t.From != t.To {
				rounds[i].Transfers = append(rounds[i].Transfers, t)
			}
			rounds[i].Updates = sim.appendUpdates(rounds[i].Updates, t.To, t.Lo, t.Hi)
		}
	}
	return rounds, nil
}

// rounds groups the events by the length of the longest chain of transfers that ends in them.
func (ws *waitGraph) rounds() ([][]int32, error) {
	order, err := ws.order()
	depth, rounds := make([]int, len(ws.rank)), make([][]int32, 2)
	for _, e := range order {
		t := ws.transfer(e)
		for k := 0; ws.at(e, k) >= 0; k++ {
			g := ws.at(e, k)
			after := depth[ws.event(g)]
			if t.From != t.To && ws.step(g).Op == schedule.Send && int(ws.rank[g]) == t.To {
				after-- // data can arrive while the chunk that it replaces is being sent
			}
			depth[e] = max(depth[e], after)
		}
		if t.From != t.To {
			depth[e]++
		}
		round := max(depth[e], 1)
		if round == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[round] = append(rounds[round], e)
	}
	return rounds, err
}

// transfer returns the data movement of event e. For a local step, From equals To.
func (mg *messageGraph) transfer(e int32) Transfer {
	if mg.step(e).Op == schedule.Send {
		e = mg.match[e]
	}
	rank, s := int(mg.rank[e]), mg.step(e)
	switch s.Op {
	case schedule.Signal, schedule.Await:
		return Transfer{From: rank, To: rank}
	case schedule.Finish, schedule.Store:
		return Transfer{rank, rank, s.Lo, s.Hi, false}
	case schedule.Put:
		return Transfer{rank, s.Peer, s.Lo, s.Hi, false}
	}
	return Transfer{s.Peer, rank, s.Lo, s.Hi, s.Op != schedule.Recv && s.Op != schedule.Copy}
}

// appendUpdates appends the contents of those of rank's chunks [lo, hi) that hold data.
func (sim *simulator) appendUpdates(updates []Update, rank, lo, hi int) []Update {
	p := sim.plan
	for c := lo; c < hi; c++ {
		t := *sim.at(rank, c)
		if sim.acc != nil && *sim.accAt(rank, c) != emptyTree {
			t = *sim.accAt(rank, c)
		}
		if t != emptyTree {
			complete := t&finished != 0 || !p.Collective.Reduces()
			final := complete && p.InResult(rank, c)
			updates = append(updates, Update{rank, c, slices.Sorted(sim.forest.leaves(t)), final})
		}
	}
	return updates
}
