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

// A Transfer is a message with the chunks [Lo, Hi).
type Transfer struct {
	From, To, Lo, Hi int
	Reduces          bool // the receiver uses the data as an operand
}

// isLocal reports whether t stands for a step that moves no data between ranks.
func (t Transfer) isLocal() bool { return t.From == t.To }

// An Update gives the new contents of a rank's chunk, together with its accumulator while that is in use.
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

	// Simulate again, to see the state after every event.
	sim := newSimulator(checked.messageGraph)
	rounds := make([]Round, len(events))
	for rank := range p.Ranks {
		rounds[0].Updates = sim.appendUpdates(rounds[0].Updates, rank, 0, p.Chunks)
	}
	for i := range rounds {
		for _, e := range events[i] {
			if err := sim.runEvent(e); err != nil {
				return nil, err
			}
			t := sim.transfer(e)
			if !t.isLocal() {
				rounds[i].Transfers = append(rounds[i].Transfers, t)
			}
			rounds[i].Updates = sim.appendUpdates(rounds[i].Updates, t.To, t.Lo, t.Hi)
		}
	}
	return rounds, nil
}

// rounds groups the events by their depth. Round 0 stays empty.
func (wg *waitGraph) rounds() ([][]int32, error) {
	order, err := wg.order()
	if err != nil {
		return nil, err
	}

	depths := make([]int, len(wg.rank))
	rounds := make([][]int32, 2)
	for _, e := range order {
		depths[e] = wg.depth(e, depths)
		round := max(depths[e], 1) // the local steps that precede all transfers join the first round
		if round == len(rounds) {  // an event is at most one deeper than those before it
			rounds = append(rounds, nil)
		}
		rounds[round] = append(rounds[round], e)
	}
	return rounds, nil
}

// depth returns the length of the longest chain of transfers that ends in event e, given the depths
// of the events that it waits for.
func (wg *waitGraph) depth(e int32, depths []int) int {
	t := wg.transfer(e)

	longest := 0
	for k := 0; wg.waitAt(e, k) != none; k++ {
		g := wg.waitAt(e, k)
		chain := depths[wg.event(g)]
		sentByReceiver := wg.step(g).Op == schedule.Send && int(wg.rank[g]) == t.To
		if !t.isLocal() && sentByReceiver {
			chain-- // data can arrive while the chunk that it replaces is being sent
		}
		longest = max(longest, chain)
	}

	if t.isLocal() {
		return longest
	}
	return longest + 1
}

// transfer returns the data movement of event e. For a local step, From equals To.
func (mg *messageGraph) transfer(e int32) Transfer {
	g := e
	if mg.step(g).Op == schedule.Send {
		g = mg.match[g] // only the receive tells whether the data is reduced
	}
	rank := int(mg.rank[g])
	s := mg.step(g)

	switch s.Op {
	case schedule.Finish, schedule.Store:
		return Transfer{From: rank, To: rank, Lo: s.Lo, Hi: s.Hi}
	case schedule.Recv:
		return Transfer{From: s.Peer, To: rank, Lo: s.Lo, Hi: s.Hi}
	default:
		return Transfer{From: s.Peer, To: rank, Lo: s.Lo, Hi: s.Hi, Reduces: true}
	}
}

// appendUpdates appends the contents of those of rank's chunks [lo, hi) that hold data.
func (sim *simulator) appendUpdates(updates []Update, rank, lo, hi int) []Update {
	p := sim.plan
	for c := lo; c < hi; c++ {
		t := *sim.at(rank, c)
		inputs := sim.inputsOf(t)
		if sim.acc != nil && *sim.accAt(rank, c) != emptyTree {
			// The chunk keeps its contents, such as the rank's own input, until the accumulator is stored.
			t = *sim.accAt(rank, c)
			inputs = append(inputs, sim.inputsOf(t)...)
		}
		if t == emptyTree {
			continue
		}
		slices.Sort(inputs)

		complete := t.isFinished() || !p.Collective.Reduces()
		updates = append(updates, Update{
			Rank:   rank,
			Chunk:  c,
			Inputs: slices.Compact(inputs),
			Final:  complete && p.InResult(rank, c),
		})
	}
	return updates
}

// inputsOf returns the ranks whose inputs t contains.
func (sim *simulator) inputsOf(t tree) []int {
	if t == emptyTree {
		return nil
	}
	return slices.Collect(sim.forest.leaves(t))
}
