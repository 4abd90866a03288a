package schedule

import "slices"

// pairwiseSteps implements AllReduce as a pairwise-exchange ReduceScatter and AllGather (Thakur,
// Rabenseifner and Gropp 2005). Each chunk goes directly to the rank that reduces it, in rank
// order. Like a ring it sends 2(n-1) of n chunks per rank, but it takes two hops instead of 2(n-1)
// and needs a full mesh of connections.
func pairwiseSteps(r int, s *Shape) []Step {
	steps := flatReduceScatterSteps(r, s)
	return appendAllGather(steps, r, s.Ranks)
}

// rotatedSteps is like pairwiseSteps, but reduces each chunk in the order of a ring, so that its results have the
// same bits as those of ringSteps.
func rotatedSteps(r int, s *Shape) []Step {
	steps := rotatedReduceScatterSteps(r, s)
	return appendAllGather(steps, r, s.Ranks)
}

// rotatedReduceScatterSteps is the first half of rotatedSteps.
func rotatedReduceScatterSteps(r int, s *Shape) []Step {
	steps := appendScatter(nil, r, s.Ranks)
	steps = appendRecvReduce(steps, r, rotated(allRanks(s.Ranks), r+1), r)
	return append(steps, Step{Finish, -1, r, r + 1})
}

// rotated returns a copy of list that starts at the given index and wraps around.
func rotated[T any](list []T, first int) []T { return slices.Concat(list[first:], list[:first]) }
