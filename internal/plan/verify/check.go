package verify

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

const (
	maxCells    = 1 << 28 // limit on ranks × chunks
	maxAccesses = 1 << 28 // limit on the total length of all chunk ranges
)

// Check verifies p and returns an error that describes the first problem. A nil error guarantees
// that:
//
//   - every step is well-formed, and p is within the Max limits;
//   - the kth send from one rank to another matches the kth receive and covers the same chunks, and
//     no message is unmatched;
//   - p cannot deadlock, even if sends are synchronous;
//   - no accumulator is read while empty or loaded while in use;
//   - every result chunk contains each required input exactly once;
//   - every reduced chunk is finished exactly once, after its last input;
//   - all ranks that receive a chunk reduce it in the same order.
//
// Check executes p symbolically on reduction trees. One valid execution order suffices, because all
// produce the same trees. Time and memory are proportional to ranks × chunks and to the total
// length of all chunk ranges. Check fails if either exceeds 2^28.
func Check(p schedule.Plan) error {
	_, err := simulate(&p)
	return err
}

// RankOrdered reports whether p passes [Check] and keeps the operands of every reduction in rank
// order, with any parenthesization. Such a plan supports associative, non-commutative operators.
// Collectives without a reduction are trivially ordered.
func RankOrdered(p schedule.Plan) bool {
	sim, err := simulate(&p)
	if err != nil {
		return false
	}
	return sim.allResults(sim.forest.ranked)
}

// LeftToRight reports whether p passes [Check] and reduces every chunk as ((0 ∘ 1) ∘ 2) ∘ …,
// allowing the two operands of any ∘ to be swapped. With a commutative operator, such plans give
// the same bits as a sequential loop over the ranks. Collectives without a reduction trivially
// qualify.
func LeftToRight(p schedule.Plan) bool {
	sim, err := simulate(&p)
	if err != nil {
		return false
	}
	return sim.allResults(sim.forest.leftToRight)
}

// allResults reports whether the reduction tree of every result chunk satisfies wanted.
func (sim *simulator) allResults(wanted func(t tree, ranks int) bool) bool {
	p := sim.plan
	if !p.Collective.Reduces() {
		return true
	}

	ranks := p.Ranks
	if p.Collective.ReplicatesReduction() {
		ranks = 1 // all ranks have the same trees
	}
	for r := range ranks {
		inputs := p.Collective.NumInputs(r, p.Ranks)
		for c := range p.Chunks {
			if p.InResult(r, c) && !wanted(*sim.at(r, c), inputs) {
				return false
			}
		}
	}
	return true
}

// simulate checks p and returns the final state of the simulator.
func simulate(p *schedule.Plan) (*simulator, error) {
	if err := p.Validate(); err != nil {
		return nil, err
	}
	if err := checkSize(p); err != nil {
		return nil, err
	}

	mg, err := newMessageGraph(p)
	if err != nil {
		return nil, err
	}
	order, err := newWaitGraph(mg).order()
	if err != nil {
		return nil, err
	}

	sim := newSimulator(mg)
	if err := sim.run(order); err != nil {
		return nil, err
	}
	return sim, sim.checkResult()
}

// checkSize fails if simulating p would take too much memory.
func checkSize(p *schedule.Plan) error {
	accesses := 0
	for _, steps := range p.Steps {
		for _, s := range steps {
			accesses += s.Hi - s.Lo
		}
	}

	if cells := p.Ranks * p.Chunks; cells > maxCells || accesses > maxAccesses {
		return fmt.Errorf("schedule: plan is too large to check: %d ranks with %d chunks and %d chunk accesses",
			p.Ranks, p.Chunks, accesses)
	}
	return nil
}
