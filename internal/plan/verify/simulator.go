package verify

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A simulator executes a plan on reduction trees instead of numbers.
type simulator struct {
	*messageGraph
	forest       *forest
	held         []tree        // buffer contents, by rank and chunk
	acc          []tree        // accumulators, by rank and chunk; nil if unused
	raceDetector *raceDetector // nil in plans without shared memory
}

// newSimulator returns the initial state, in which each rank holds its input in its source chunks.
func newSimulator(mg *messageGraph) *simulator {
	p := mg.plan
	sim := &simulator{messageGraph: mg, forest: newForest(p.Ranks), held: make([]tree, p.Ranks*p.Chunks)}
	for r := range p.Ranks {
		for c := range p.Chunks {
			*sim.at(r, c) = tree(r)
			if !p.InSource(r, c) {
				*sim.at(r, c) = emptyTree
			}
		}
	}
	if usesAccumulators(p) {
		sim.acc = make([]tree, p.Ranks*p.Chunks)
		for i := range sim.acc {
			sim.acc[i] = emptyTree
		}
	}
	if usesSharedMemory(p) {
		sim.raceDetector = newRaceDetector(mg)
	}
	return sim
}

// at returns the cell for a chunk of rank.
func (sim *simulator) at(rank, chunk int) *tree { return &sim.held[rank*sim.plan.Chunks+chunk] }

func (sim *simulator) accAt(rank, chunk int) *tree { return &sim.acc[rank*sim.plan.Chunks+chunk] }

// run executes the events in the given order.
func (sim *simulator) run(order []int32) error {
	for _, e := range order {
		var err error
		switch {
		case sim.match[e] < 0:
			err = sim.runLocal(e)
		case sim.step(e).Op == schedule.Send:
			err = sim.deliver(e, sim.match[e])
		default:
			err = sim.deliver(sim.match[e], e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// runLocal executes step g, which is not a send or receive.
func (sim *simulator) runLocal(g int32) error {
	if sim.raceDetector != nil {
		if err := sim.raceDetector.step(g); err != nil {
			return err
		}
	}
	rank, s := int(sim.rank[g]), sim.step(g)
	if s.Op == schedule.Signal || s.Op == schedule.Await {
		return nil
	}
	for c := s.Lo; c < s.Hi; c++ {
		var err error
		switch s.Op {
		case schedule.Finish:
			err = sim.finish(g, c)
		case schedule.Load, schedule.Fold:
			err = sim.accumulate(g, g, c, *sim.at(s.Peer, c))
		case schedule.Store:
			acc := sim.accAt(rank, c)
			if *acc == emptyTree {
				return sim.errorf(g, "the accumulator of chunk %d is empty", c)
			}
			*sim.at(rank, c), *acc = *acc, emptyTree
		case schedule.Copy:
			err = sim.move(g, s.Peer, rank, c)
		case schedule.Put:
			err = sim.move(g, rank, s.Peer, c)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// move copies a chunk from one rank's memory to another's.
func (sim *simulator) move(g int32, from, to, c int) error {
	t := *sim.at(from, c)
	if t == emptyTree {
		return sim.errorf(g, "rank %d does not hold chunk %d yet", from, c)
	}
	*sim.at(to, c) = t
	return nil
}

// finish performs the Finish g on a chunk.
func (sim *simulator) finish(g int32, c int) error {
	cell := sim.at(int(sim.rank[g]), c)
	if *cell&finished != 0 {
		return sim.errorf(g, "chunk %d is already finished", c)
	}
	if problem := sim.problem(int(sim.rank[g]), *cell); problem != "" {
		return sim.errorf(g, "chunk %d holds %s", c, problem)
	}
	*cell |= finished
	return nil
}

// accumulate executes step g on the accumulator of chunk c. The operand in comes from step by.
func (sim *simulator) accumulate(g, by int32, c int, in tree) error {
	acc := sim.accAt(int(sim.rank[g]), c)
	op := sim.step(g).Op
	first := op == schedule.Load || op == schedule.RecvLoad
	switch {
	case in == emptyTree:
		return sim.errorf(by, "the rank does not hold chunk %d yet", c)
	case in&finished != 0:
		return sim.errorf(g, "chunk %d arrives finished and cannot be reduced further", c)
	case first && *acc != emptyTree:
		return sim.errorf(g, "the accumulator of chunk %d is full", c)
	case first:
		*acc = in
	case *acc == emptyTree:
		return sim.errorf(g, "the accumulator of chunk %d is empty", c)
	default:
		*acc = sim.forest.join(*acc, in)
	}
	return nil
}

// deliver performs a send and its receive.
func (sim *simulator) deliver(send, recv int32) error {
	if sim.raceDetector != nil {
		for _, g := range []int32{send, recv} {
			if err := sim.raceDetector.step(g); err != nil {
				return err
			}
		}
	}
	s := sim.step(recv)
	for c := s.Lo; c < s.Hi; c++ {
		in, cell := *sim.at(int(sim.rank[send]), c), sim.at(int(sim.rank[recv]), c)
		switch {
		case accumulates(s.Op):
			if err := sim.accumulate(recv, send, c, in); err != nil {
				return err
			}
		case in == emptyTree:
			return sim.errorf(send, "the rank does not hold chunk %d yet", c)
		case s.Op == schedule.Recv:
			*cell = in
		case in&finished != 0:
			return sim.errorf(recv, "chunk %d arrives finished and cannot be reduced further", c)
		case *cell&finished != 0:
			return sim.errorf(recv, "chunk %d is already finished, so nothing can be reduced into it", c)
		default:
			*cell = sim.forest.join(in, *cell)
		}
	}
	return nil
}

// checkResult verifies the final state.
func (sim *simulator) checkResult() error {
	if sim.raceDetector != nil {
		if err := sim.raceDetector.end(); err != nil {
			return err
		}
	}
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

// resultProblem describes the error in a chunk of rank's result, or returns "". Finished trees have
// already been checked for completeness.
func (sim *simulator) resultProblem(rank, chunk int) string {
	t, collective := *sim.at(rank, chunk), sim.plan.Collective
	switch {
	case !collective.Reduces():
		if t == emptyTree {
			return fmt.Sprintf("nothing in chunk %d", chunk)
		}
	case t&finished == 0:
		if problem := sim.problem(rank, t); problem != "" {
			return fmt.Sprintf("%s in chunk %d", problem, chunk)
		}
		return fmt.Sprintf("chunk %d complete but not finished", chunk)
	case collective.ReplicatesReduction() && t != *sim.at(0, chunk):
		return fmt.Sprintf("chunk %d reduced in a different order than on rank 0", chunk)
	}
	return ""
}
