package schedule

// ringSteps implements AllReduce as a ring ReduceScatter followed by a ring AllGather. Each rank
// sends 2(n-1) of n chunks, which is optimal (Patarasuk and Yuan, "Bandwidth optimal all-reduce
// algorithms for clusters of workstations", 2009). The reduction of chunk c starts at rank c+1, so
// the operator must commute.
//
// In every step, each rank sends one chunk to the next rank and receives one from the previous. With
// three ranks whose inputs are a, b and c, each row shows the chunks that a step changes:
//
//	                  rank 0    →     rank 1    →     rank 2    → rank 0
//	chunk             0   1   2       0   1   2       0   1   2
//	input             a   a   a       b   b   b       c   c   c
//	reduce, step 0    .   ca  .       .   .   ab      bc  .   .
//	reduce, step 1    bca .   .       .   cab .       .   .   abc
//	gather, step 0    .   .   abc     bca .   .       .   cab .
//	gather, step 1    .   cab .       .   .   abc     bca .   .
//	result            bca cab abc     bca cab abc     bca cab abc
//
// This file moves no data. It only lists the steps of rank r, each of which is an operation on the
// chunks [Lo, Hi). Package pipeline executes them: it divides each chunk into sub-chunks and passes
// those through its five stages. See pipeline/doc.go, and then progressQueue.progress in
// pipeline/progress.go.
func ringSteps(r int, s *Shape) []Step {
	steps := appendRingReduce(make([]Step, 0, 4*s.Ranks-3), r, s.Ranks)
	return appendRingGather(steps, r, s.Ranks)
}

// ringReduceScatterSteps passes partial results around a ring, with each rank reducing its input
// into them (Patarasuk and Yuan 2009; the "bucket" algorithm of Thakur, Rabenseifner and Gropp,
// "Optimization of collective communication operations in MPICH", 2005).
func ringReduceScatterSteps(r int, s *Shape) []Step {
	return appendRingReduce(make([]Step, 0, 2*s.Ranks-1), r, s.Ranks)
}

// ringAllGatherSteps has each rank forward the chunk that it received last (Thakur, Rabenseifner
// and Gropp 2005).
func ringAllGatherSteps(r int, s *Shape) []Step {
	return appendRingGather(make([]Step, 0, 2*s.Ranks-2), r, s.Ranks)
}

// appendRingReduce appends the ReduceScatter phase for rank r of n, which ends up with chunk r.
func appendRingReduce(steps []Step, r, n int) []Step {
	next, prev := (r+1)%n, (r+n-1)%n
	for s := range n - 1 {
		out, in := (r-s-1+n)%n, (r-s-2+2*n)%n
		steps = append(steps,
			Step{Op: Send, Peer: next, Lo: out, Hi: out + 1},
			Step{Op: RecvReduce, Peer: prev, Lo: in, Hi: in + 1})
	}
	return append(steps, Step{Op: Finish, Peer: -1, Lo: r, Hi: r + 1})
}

// appendRingGather appends the AllGather phase for rank r of n, which starts with chunk r.
func appendRingGather(steps []Step, r, n int) []Step {
	next, prev := (r+1)%n, (r+n-1)%n
	for s := range n - 1 {
		out, in := (r-s+n)%n, (r-s-1+n)%n
		steps = append(steps,
			Step{Op: Send, Peer: next, Lo: out, Hi: out + 1},
			Step{Op: Recv, Peer: prev, Lo: in, Hi: in + 1})
	}
	return steps
}
