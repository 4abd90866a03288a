package tuner

import "github.com/ringo-ccl/ringo/internal/plan/program"

// Measured round trips differ between runs, but results must not. The round trips may therefore select only
// among plans that compute the same bits. Ring and Pairwise normally add in different orders, and so do
// Hierarchical and HierarchicalPairwise. These variants add in the order of the other algorithm of their pair,
// so that the round trips can choose between the two.
const (
	pairwiseRotated    = "pairwise-rotated"     // Pairwise with the bits of Ring
	hierarchicalByHost = "hierarchical-by-host" // Hierarchical with the bits of HierarchicalPairwise
)

// plansWithResultOf returns the plans among which the round trips may choose, given the index of the algorithm
// that was chosen without them. The result has an element for each candidate: the plan with which it would run,
// or "" if it must not be selected. All these plans compute the same bits, and the set does not depend on any
// timing. The first of these cases that applies gives the set:
//
//   - A call that reduces nothing, or whose result is the same in any order, may use any eligible algorithm.
//   - An AllReduce or ReduceScatter of more than program.MaxSmall bytes on three or more hosts may switch
//     between Ring and pairwiseRotated, or between HierarchicalPairwise and hierarchicalByHost.
//   - A Reduce may switch among the hierarchical algorithms.
//   - An algorithm that reduces in rank order may be replaced by any other that does.
//   - Any other reduction keeps its algorithm.
//
// The set need not contain the usual plan of the chosen algorithm. If Pairwise is chosen for a large AllReduce,
// the set consists of Ring and pairwiseRotated. If Flat is chosen for a large ReduceScatter, the set is the
// same, because Flat then sends the same messages as Pairwise.
func (q *Query) plansWithResultOf(chosen int, candidates []Candidate) []string {
	plans := make([]string, len(candidates))
	isEligible := func(name string) bool { return candidates[indexOf(name)].Excluded == "" }
	a := &algorithms[chosen]

	// A small call keeps the usual plan of Pairwise, and with it rank order. It can then switch to Flat, and both
	// can run as steps, which helps it more than the option of a ring.
	hasRingOption := q.orderAffectsResult() && !q.Collective.Rooted() && q.Bytes > program.MaxSmall && len(q.Hosts) > 2
	isRingOrExchange := a.name == Ring || a.name == Pairwise || (a.name == Flat && q.Collective.HasBlocks())
	switch {
	case hasRingOption && isRingOrExchange && isEligible(Ring) && isEligible(Pairwise):
		plans[indexOf(Ring)] = Ring
		plans[indexOf(Pairwise)] = pairwiseRotated
	case hasRingOption && a.name == HierarchicalPairwise && isEligible(Hierarchical):
		plans[indexOf(Hierarchical)] = hierarchicalByHost
		plans[chosen] = HierarchicalPairwise
	default:
		for i, c := range candidates {
			if c.Excluded == "" && algorithms[i].sameResult(a, q) {
				plans[i] = q.plan(c.Algorithm)
			}
		}
	}
	return plans
}

func (q *Query) orderAffectsResult() bool { return q.Collective.Reduces() && !q.Exact }

// sameResult reports whether the usual plans of a and b compute the same bits for q.
func (a *algorithm) sameResult(b *algorithm, q *Query) bool {
	inHostOrder := a.multiHost && b.multiHost && q.Collective.Rooted()
	return a == b || (a.rankOrder && b.rankOrder) || inHostOrder || !q.orderAffectsResult()
}
