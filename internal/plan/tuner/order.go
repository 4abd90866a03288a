package tuner

import "github.com/ringo-ccl/ringo/internal/plan/program"

// A timing must not make results differ between runs, so it selects only among plans that compute the same bits.
// These variants let it choose between a ring and a pairwise exchange.
const (
	pairwiseRotated    = "pairwise-rotated"     // Pairwise with the bits of Ring
	hierarchicalByHost = "hierarchical-by-host" // Hierarchical with the bits of HierarchicalPairwise
)

// plansWithResultOf returns, for each candidate, a plan or "". All of those plans compute the same bits. The set depends
// on chosen, but on no timing. It lacks a chosen Flat that has blocks, which sends the same messages as Pairwise.
func (q *Query) plansWithResultOf(chosen int, candidates []Candidate) []string {
	plans := make([]string, len(candidates))
	isEligible := func(name string) bool { return candidates[indexOf(name)].Excluded == "" }
	a := &algorithms[chosen]

	// A small call gains more from the algorithms for rank order, which can run as steps.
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
	inHostOrder := a.hostMesh && b.hostMesh && q.Collective.Rooted()
	return a == b || (a.rankOrder && b.rankOrder) || inHostOrder || !q.orderAffectsResult()
}
