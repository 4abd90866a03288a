package schedule

import "fmt"

// A simulator executes a plan on reduction trees instead of numbers.
type simulator struct {
	*messageGraph
	forest       *forest
	held         []tree        // buffer contents, by rank and chunk
	acc          []tree        // accumulators, by rank and chunk; nil if unused
	raceDetector *raceDetector // nil in plans without shared memory
}

// newSimulator returns the initial state, in which each rank holds its input in its source chunks.
func newSimulator(w *messageGraph) *simulator {
	p := w.plan
	m := &simulator{messageGraph: w, forest: newForest(p.Ranks), held: make([]tree, p.Ranks*p.Chunks)}
	for r := range p.Ranks {
		for c := range p.Chunks {
			*m.at(r, c) = tree(r)
			if !p.Collective.traits().source.holds(c, r, p.Root, p.Ranks) {
				*m.at(r, c) = nothing
			}
		}
	}
	if p.accumulates() {
		m.acc = make([]tree, p.Ranks*p.Chunks)
		for i := range m.acc {
			m.acc[i] = nothing
		}
	}
	if p.usesSharedMemory() {
		m.raceDetector = newRaceDetector(w)
	}
	return m
}

// at returns the cell for a chunk of rank.
func (m *simulator) at(rank, chunk int) *tree { return &m.held[rank*m.plan.Chunks+chunk] }

func (m *simulator) accAt(rank, chunk int) *tree { return &m.acc[rank*m.plan.Chunks+chunk] }

// run executes the events in the given order.
func (m *simulator) run(order []int32) error {
	for _, e := range order {
		var err error
		switch {
		case m.match[e] < 0:
			err = m.runLocal(e)
		case m.step(e).Op == Send:
			err = m.deliver(e, m.match[e])
		default:
			err = m.deliver(m.match[e], e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// runLocal executes step g, which is not a send or receive.
func (m *simulator) runLocal(g int32) error {
	if m.raceDetector != nil {
		if err := m.raceDetector.step(g); err != nil {
			return err
		}
	}
	rank, s := int(m.rank[g]), m.step(g)
	if s.Op == Signal || s.Op == Await {
		return nil
	}
	for c := s.Lo; c < s.Hi; c++ {
		var err error
		switch s.Op {
		case Finish:
			err = m.finish(g, c)
		case Load, Fold:
			err = m.accumulate(g, g, c, *m.at(s.Peer, c))
		case Store:
			acc := m.accAt(rank, c)
			if *acc == nothing {
				return m.errorf(g, "the accumulator of chunk %d is empty", c)
			}
			*m.at(rank, c), *acc = *acc, nothing
		case Copy:
			err = m.move(g, s.Peer, rank, c)
		case Put:
			err = m.move(g, rank, s.Peer, c)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// move copies a chunk from one rank's memory to another's.
func (m *simulator) move(g int32, from, to, c int) error {
	t := *m.at(from, c)
	if t == nothing {
		return m.errorf(g, "rank %d does not hold chunk %d yet", from, c)
	}
	*m.at(to, c) = t
	return nil
}

// finish performs the Finish g on a chunk.
func (m *simulator) finish(g int32, c int) error {
	cell := m.at(int(m.rank[g]), c)
	if *cell&finished != 0 {
		return m.errorf(g, "chunk %d is already finished", c)
	}
	if problem := m.problem(int(m.rank[g]), *cell); problem != "" {
		return m.errorf(g, "chunk %d holds %s", c, problem)
	}
	*cell |= finished
	return nil
}

// accumulate executes step g on the accumulator of chunk c. The operand in comes from step by.
func (m *simulator) accumulate(g, by int32, c int, in tree) error {
	acc := m.accAt(int(m.rank[g]), c)
	op := m.step(g).Op
	first := op == Load || op == RecvLoad
	switch {
	case in == nothing:
		return m.errorf(by, "the rank does not hold chunk %d yet", c)
	case in&finished != 0:
		return m.errorf(g, "chunk %d arrives finished and cannot be reduced further", c)
	case first && *acc != nothing:
		return m.errorf(g, "the accumulator of chunk %d is full", c)
	case first:
		*acc = in
	case *acc == nothing:
		return m.errorf(g, "the accumulator of chunk %d is empty", c)
	default:
		*acc = m.forest.join(*acc, in)
	}
	return nil
}

// deliver performs a send and its receive.
func (m *simulator) deliver(send, recv int32) error {
	if m.raceDetector != nil {
		for _, g := range []int32{send, recv} {
			if err := m.raceDetector.step(g); err != nil {
				return err
			}
		}
	}
	s := m.step(recv)
	for c := s.Lo; c < s.Hi; c++ {
		in, cell := *m.at(int(m.rank[send]), c), m.at(int(m.rank[recv]), c)
		switch {
		case s.Op.accumulates():
			if err := m.accumulate(recv, send, c, in); err != nil {
				return err
			}
		case in == nothing:
			return m.errorf(send, "the rank does not hold chunk %d yet", c)
		case s.Op == Recv:
			*cell = in
		case in&finished != 0:
			return m.errorf(recv, "chunk %d arrives finished and cannot be reduced further", c)
		case *cell&finished != 0:
			return m.errorf(recv, "chunk %d is already finished, so nothing can be reduced into it", c)
		default:
			*cell = m.forest.join(in, *cell)
		}
	}
	return nil
}

// errorf returns an error attributed to step g.
func (m *simulator) errorf(g int32, format string, args ...any) error {
	r := m.rank[g]
	return m.plan.errorAt(int(r), int(g-m.first[r]), fmt.Sprintf(format, args...))
}

// result verifies the final state.
func (m *simulator) result() error {
	if m.raceDetector != nil {
		if err := m.raceDetector.end(); err != nil {
			return err
		}
	}
	for r := range m.plan.Ranks {
		for c := range m.plan.Chunks {
			if !m.plan.Collective.traits().result.holds(c, r, m.plan.Root, m.plan.Ranks) {
				continue
			}
			if problem := m.resultProblem(r, c); problem != "" {
				return fmt.Errorf("schedule: rank %d ends with %s", r, problem)
			}
		}
	}
	return nil
}

// problem describes why t is not the reduction required on rank, or returns "".
func (m *simulator) problem(rank int, t tree) string {
	return m.forest.problem(t, m.plan.Collective.NumInputs(rank, m.plan.Ranks))
}

// resultProblem describes the error in a chunk of rank's result, or returns "". Finished trees have
// already been checked for completeness.
func (m *simulator) resultProblem(rank, chunk int) string {
	t, traits := *m.at(rank, chunk), m.plan.Collective.traits()
	switch {
	case !traits.reduces:
		if t == nothing {
			return fmt.Sprintf("nothing in chunk %d", chunk)
		}
	case t&finished == 0:
		if problem := m.problem(rank, t); problem != "" {
			return fmt.Sprintf("%s in chunk %d", problem, chunk)
		}
		return fmt.Sprintf("chunk %d complete but not finished", chunk)
	case traits.result == allChunks && !traits.prefix && t != *m.at(0, chunk):
		return fmt.Sprintf("chunk %d reduced in a different order than on rank 0", chunk)
	}
	return ""
}
