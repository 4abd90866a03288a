package verify

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A simulator executes a plan on reduction trees instead of numbers.
type simulator struct {
	*messageGraph
	forest *forest
	held   []tree // buffer contents, by rank and chunk
	acc    []tree // accumulators, by rank and chunk; nil if unused
}

// newSimulator returns the initial state, in which each rank holds its input in its source chunks.
func newSimulator(mg *messageGraph) *simulator {
	p := mg.plan
	sim := &simulator{
		messageGraph: mg,
		forest:       newForest(p.Ranks),
		held:         slices.Repeat([]tree{emptyTree}, p.Ranks*p.Chunks),
	}
	for r := range p.Ranks {
		for c := range p.Chunks {
			if p.InSource(r, c) {
				*sim.at(r, c) = tree(r)
			}
		}
	}

	if usesAccumulators(p) {
		sim.acc = slices.Repeat([]tree{emptyTree}, p.Ranks*p.Chunks)
	}
	return sim
}

// at returns the cell for a chunk of rank.
func (sim *simulator) at(rank, chunk int) *tree { return &sim.held[rank*sim.plan.Chunks+chunk] }

// accAt is like at for the chunk's accumulator.
func (sim *simulator) accAt(rank, chunk int) *tree { return &sim.acc[rank*sim.plan.Chunks+chunk] }

// run executes the events in the given order.
func (sim *simulator) run(order []int32) error {
	for _, e := range order {
		if err := sim.runEvent(e); err != nil {
			return err
		}
	}
	return nil
}

func (sim *simulator) runEvent(e int32) error {
	other := sim.match[e]
	switch {
	case other == none:
		return sim.runLocal(e)
	case sim.step(e).Op == schedule.Send:
		return sim.deliver(e, other)
	default:
		return sim.deliver(other, e)
	}
}

// runLocal executes step g, which is not a send or receive.
func (sim *simulator) runLocal(g int32) error {
	rank := int(sim.rank[g])
	s := sim.step(g)

	for c := s.Lo; c < s.Hi; c++ {
		var err error
		switch s.Op {
		case schedule.Finish:
			err = sim.finish(g, rank, c)
		case schedule.Load, schedule.Fold:
			err = sim.accumulate(g, g, c, *sim.at(rank, c))
		case schedule.Store:
			err = sim.store(g, rank, c)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// finish performs the Finish g on a chunk of rank.
func (sim *simulator) finish(g int32, rank, c int) error {
	cell := sim.at(rank, c)
	if cell.isFinished() {
		return sim.errorf(g, "chunk %d is already finished", c)
	}
	if problem := sim.problem(rank, *cell); problem != "" {
		return sim.errorf(g, "chunk %d holds %s", c, problem)
	}
	*cell |= finished
	return nil
}

// store performs the Store g on a chunk of rank.
func (sim *simulator) store(g int32, rank, c int) error {
	acc := sim.accAt(rank, c)
	if *acc == emptyTree {
		return sim.errorf(g, "the accumulator of chunk %d is empty", c)
	}
	*sim.at(rank, c) = *acc
	*acc = emptyTree
	return nil
}

// accumulate executes step g on the accumulator of chunk c, with the operand in. The step that read
// the operand is reader: the matching send, or g itself.
func (sim *simulator) accumulate(g, reader int32, c int, in tree) error {
	if in == emptyTree {
		return sim.errorf(reader, "the rank does not hold chunk %d yet", c)
	}
	if in.isFinished() {
		return sim.errorf(g, "chunk %d arrives finished and cannot be reduced further", c)
	}

	acc := sim.accAt(int(sim.rank[g]), c)
	switch sim.step(g).Op {
	case schedule.Load, schedule.RecvLoad:
		if *acc != emptyTree {
			return sim.errorf(g, "the accumulator of chunk %d is full", c)
		}
		*acc = in
	default:
		if *acc == emptyTree {
			return sim.errorf(g, "the accumulator of chunk %d is empty", c)
		}
		*acc = sim.forest.join(*acc, in)
	}
	return nil
}

// deliver performs a send and its receive.
func (sim *simulator) deliver(send, recv int32) error {
	s := sim.step(recv)
	for c := s.Lo; c < s.Hi; c++ {
		if err := sim.deliverChunk(send, recv, s.Op, c); err != nil {
			return err
		}
	}
	return nil
}

// deliverChunk delivers chunk c of a message whose receive has the operation op.
func (sim *simulator) deliverChunk(send, recv int32, op schedule.Op, c int) error {
	in := *sim.at(int(sim.rank[send]), c)
	if accumulates(op) {
		return sim.accumulate(recv, send, c, in)
	}
	if in == emptyTree {
		return sim.errorf(send, "the rank does not hold chunk %d yet", c)
	}

	cell := sim.at(int(sim.rank[recv]), c)
	if op == schedule.Recv {
		*cell = in
		return nil
	}

	// The operation is RecvReduce.
	if in.isFinished() {
		return sim.errorf(recv, "chunk %d arrives finished and cannot be reduced further", c)
	}
	if cell.isFinished() {
		return sim.errorf(recv, "chunk %d is already finished, so nothing can be reduced into it", c)
	}
	*cell = sim.forest.join(in, *cell)
	return nil
}

// checkResult verifies the final state.
func (sim *simulator) checkResult() error {
	for r := range sim.plan.Ranks {
		for c := range sim.plan.Chunks {
			if !sim.plan.InResult(r, c) {
				continue
			}
			if problem := sim.resultProblem(r, c); problem != "" {
				return fmt.Errorf("schedule: rank %d ends with %s", r, problem)
			}
		}
	}
	return nil
}

// problem describes why t is not the reduction required on rank, or returns "".
func (sim *simulator) problem(rank int, t tree) string {
	return sim.forest.problem(t, sim.plan.Collective.NumInputs(rank, sim.plan.Ranks))
}

// resultProblem describes the error in a chunk of rank's result, or returns "".
func (sim *simulator) resultProblem(rank, chunk int) string {
	t := *sim.at(rank, chunk)
	collective := sim.plan.Collective

	// Without a reduction, a chunk starts on one rank and can only be copied, so any value is right.
	if !collective.Reduces() {
		if t == emptyTree {
			return fmt.Sprintf("nothing in chunk %d", chunk)
		}
		return ""
	}

	if !t.isFinished() {
		if problem := sim.problem(rank, t); problem != "" {
			return fmt.Sprintf("%s in chunk %d", problem, chunk)
		}
		return fmt.Sprintf("chunk %d complete but not finished", chunk)
	}

	// The inputs of a finished tree were checked when it was finished.
	if collective.ReplicatesReduction() && t != *sim.at(0, chunk) {
		return fmt.Sprintf("chunk %d reduced in a different order than on rank 0", chunk)
	}
	return ""
}
