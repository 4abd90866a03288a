package schedule

// pairwiseSteps implements AllReduce as a pairwise-exchange ReduceScatter and AllGather (Thakur,
// Rabenseifner and Gropp 2005). Each chunk goes directly to the rank that reduces it, in rank
// order. Like a ring it sends 2(n-1) of n chunks per rank, but it takes two hops instead of 2(n-1)
// and needs a full mesh of connections.
func pairwiseSteps(r int, s *Shape) []Step {
	steps := flatReduceScatterSteps(r, s)
	return appendAllGather(steps, r, s.Ranks)
}
