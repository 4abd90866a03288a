package schedule

// Exchange returns the AllReduce of n ranks in which every rank sends each chunk
// straight to the one rank that adds it, in rank order, and gets the result back
// from there. Like a ring it sends 2(n-1) chunks of n, but in two hops instead of
// 2(n-1); every rank is connected with every other. (The pairwise exchange of
// Thakur, Rabenseifner and Gropp, 2005, for both halves.) It panics when n < 1.
func Exchange(n int) Plan { return planOf(AllReduce, "pairwise", n, 0) }

func pairwiseSteps(r int, s *Shape) []Step {
	return appendAllGather(flatReduceScatterSteps(r, s), r, s.Ranks)
}

// ExchangeReduceScatter is the first half of [Exchange]. It panics when n < 1.
func ExchangeReduceScatter(n int) Plan { return planOf(ReduceScatter, "pairwise", n, 0) }

// ExchangeAllGather is the second half of [Exchange]. It panics when n < 1.
func ExchangeAllGather(n int) Plan { return planOf(AllGather, "pairwise", n, 0) }
