package schedule

import "fmt"

const (
	maxCells    = 1 << 28 // ranks times chunks that Check takes
	maxAccesses = 1 << 28 // chunks in all ranges together that Check takes
)

// Check proves p right, or says in a sentence what is wrong. It returns nil only
// when all of this holds:
//
//   - every step is well-formed, and p is no larger than the Max constants;
//   - the k-th send from one rank to another meets the k-th receive there, for the
//     same chunks, and no message is left over;
//   - p cannot deadlock, even where a send completes only with its receive;
//   - no two ranks access a chunk in shared memory, one of them writing, without a
//     signal in between; nor does one access another's memory before that rank
//     has signalled, or after it has ended;
//   - no accumulator is used when it is empty, or filled when it is full;
//   - every rank's contribution, of a Scan those of the ranks up to its own, arrives
//     exactly once in every chunk that a rank must end with;
//   - each such chunk is finished exactly once, when complete;
//   - all ranks that end with a chunk sum it in the same order.
//
// Check runs the plan on summation trees instead of numbers, in one of the orders
// that its dependencies allow; all of them give the same trees. It takes time and
// memory in proportion to the ranges of the steps and to ranks times chunks, and
// refuses plans where either exceeds 2^28.
func Check(p Plan) error {
	_, err := simulate(&p)
	return err
}

// RankOrdered reports whether p is right ([Check]) and sums every chunk's
// contributions in rank order, though perhaps in any bracketing. Such a plan is fit
// for operators that associate but do not commute. A collective that sums nothing is always
// in order.
func RankOrdered(p Plan) bool {
	m, err := simulate(&p)
	if err != nil {
		return false
	}
	return m.allResults(m.forest.ranked)
}

// LeftToRight reports whether p is right ([Check]) and sums every chunk's
// contributions one after the other in rank order, ((0 ∘ 1) ∘ 2) ∘ …, where the
// two operands of an ∘ may have changed places. All such plans give the same bits
// for an operator that commutes: it is the order that a loop over the ranks has.
// Collectives that sum nothing always are in order.
func LeftToRight(p Plan) bool {
	m, err := simulate(&p)
	if err != nil {
		return false
	}
	return m.allResults(m.forest.leftToRight)
}

// allResults reports whether the sums that the plan ends with all are as wanted.
func (m *simulator) allResults(wanted func(t tree, ranks int) bool) bool {
	p := m.plan
	if !p.Collective.Reduces() {
		return true
	}
	traits := p.Collective.traits()
	for r := range p.Ranks {
		if r > 0 && traits.result == allChunks && !traits.prefix {
			break // all have the same
		}
		for c := range p.Chunks {
			if traits.result.holds(c, r, p.Root, p.Ranks) && !wanted(*m.at(r, c), p.Collective.NumInputs(r, p.Ranks)) {
				return false
			}
		}
	}
	return true
}

// simulate checks p and returns the machine after its last step.
func simulate(p *Plan) (*simulator, error) {
	if err := p.validate(); err != nil {
		return nil, err
	}
	if err := p.checkSize(); err != nil {
		return nil, err
	}
	w, err := newMessageGraph(p)
	if err != nil {
		return nil, err
	}
	order, err := newWaitGraph(w).order()
	if err != nil {
		return nil, err
	}
	m := newSimulator(w)
	if err := m.run(order); err != nil {
		return nil, err
	}
	return m, m.result()
}

// checkSize fails when performing p would take too much memory.
func (p *Plan) checkSize() error {
	touches := 0
	for _, steps := range p.Steps {
		for _, s := range steps {
			if s.Op != Signal && s.Op != Await {
				touches += s.Hi - s.Lo
			}
		}
	}
	if cells := p.Ranks * p.Chunks; cells > maxCells || touches > maxAccesses {
		return fmt.Errorf("schedule: %d ranks with %d chunks and %d chunks in all ranges are too much to check",
			p.Ranks, p.Chunks, touches)
	}
	return nil
}
