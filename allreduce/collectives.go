package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Each blocking function repeats the assignments of its Request constructor, and both set the fields one by
// one. This avoids copies of the Request. With struct literals and Group.Do, those copies made a collective of
// 64 bytes within a host take 4% longer.

// AllReduce replaces x on every rank with the element-wise reduction of all ranks' x
// (MPI_Allreduce). len(x), T and op must be the same on all ranks; x may be empty. See the package
// documentation for the rules on element types, buffers and errors that apply to all collectives.
//
// If ctx is done before the call completes, the group is aborted on all ranks. A server must therefore not pass
// the context of a client's request to this or any other collective, or one client that disconnects would stop
// all ranks; see "Contexts" in the package comment.
func AllReduce[T any](ctx context.Context, g *Group, x []T, op reduce.Op) error {
	return AllReduceTo(ctx, g, x, x, op)
}

// AllReduceTo is the out-of-place form of [AllReduce]. dst and src have the same length and are
// either the same slice or disjoint.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllReduceTo[T any](ctx context.Context, g *Group, dst, src []T, op reduce.Op) error {
	var r Request
	r.Collective = CollectiveAllReduce
	r.Op = op
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// AllReduceRequest returns the request that [AllReduceTo] runs.
func AllReduceRequest[T any](dst, src []T, op reduce.Op) (r Request) {
	r.Collective = CollectiveAllReduce
	r.Op = op
	setBuffers(&r, dst, src)
	return r
}

// Reduce stores the element-wise reduction of all ranks' src in dst on root (MPI_Reduce). On root,
// dst and src have the same length and are either the same slice or disjoint. Other ranks ignore
// dst, which may be nil.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func Reduce[T any](ctx context.Context, g *Group, dst, src []T, op reduce.Op, root int) error {
	var r Request
	r.Collective = CollectiveReduce
	r.Op = op
	r.Root = root
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// ReduceRequest returns the request that [Reduce] runs.
func ReduceRequest[T any](dst, src []T, op reduce.Op, root int) (r Request) {
	r.Collective = CollectiveReduce
	r.Op = op
	r.Root = root
	setBuffers(&r, dst, src)
	return r
}

// ReduceScatter reduces all ranks' src element-wise and stores block r of the result in dst on rank
// r (MPI_Reduce_scatter_block). len(src) is Size() × len(dst). To run in place, pass this rank's
// block of src as dst; the other blocks are not modified.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func ReduceScatter[T any](ctx context.Context, g *Group, dst, src []T, op reduce.Op) error {
	var r Request
	r.Collective = CollectiveReduceScatter
	r.Op = op
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// ReduceScatterRequest returns the request that [ReduceScatter] runs.
func ReduceScatterRequest[T any](dst, src []T, op reduce.Op) (r Request) {
	r.Collective = CollectiveReduceScatter
	r.Op = op
	setBuffers(&r, dst, src)
	return r
}

// ReduceScatterV is [ReduceScatter] with counts[r] elements in block r (MPI_Reduce_scatter). counts
// is the same on all ranks, len(src) is its sum, and len(dst) is counts[Rank()].
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func ReduceScatterV[T any](ctx context.Context, g *Group, dst, src []T, counts []int, op reduce.Op) error {
	var r Request
	r.Collective = CollectiveReduceScatter
	r.Counts = requireCounts(counts)
	r.Op = op
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// ReduceScatterVRequest returns the request that [ReduceScatterV] runs.
func ReduceScatterVRequest[T any](dst, src []T, counts []int, op reduce.Op) (r Request) {
	r.Collective = CollectiveReduceScatter
	r.Counts = requireCounts(counts)
	r.Op = op
	setBuffers(&r, dst, src)
	return r
}

// Scan stores in dst on rank r the element-wise reduction of src over ranks 0 to r inclusive, in
// rank order (MPI_Scan). dst and src have the same length and are either the same slice or
// disjoint.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func Scan[T any](ctx context.Context, g *Group, dst, src []T, op reduce.Op) error {
	var r Request
	r.Collective = CollectiveScan
	r.Op = op
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// ScanRequest returns the request that [Scan] runs.
func ScanRequest[T any](dst, src []T, op reduce.Op) (r Request) {
	r.Collective = CollectiveScan
	r.Op = op
	setBuffers(&r, dst, src)
	return r
}

// AllGather concatenates all ranks' src, in rank order, in dst on every rank (MPI_Allgather).
// len(dst) is Size() × len(src). To run in place, pass this rank's block of dst as src.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllGather[T any](ctx context.Context, g *Group, dst, src []T) error {
	var r Request
	r.Collective = CollectiveAllGather
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// AllGatherRequest returns the request that [AllGather] runs.
func AllGatherRequest[T any](dst, src []T) (r Request) {
	r.Collective = CollectiveAllGather
	setBuffers(&r, dst, src)
	return r
}

// AllGatherV is [AllGather] with counts[r] elements from rank r (MPI_Allgatherv). counts is the
// same on all ranks, len(dst) is its sum, and len(src) is counts[Rank()]. If each rank knows only
// its own count, AllGather the counts first, or use [AllGatherBytes].
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllGatherV[T any](ctx context.Context, g *Group, dst, src []T, counts []int) error {
	var r Request
	r.Collective = CollectiveAllGather
	r.Counts = requireCounts(counts)
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// AllGatherVRequest returns the request that [AllGatherV] runs.
func AllGatherVRequest[T any](dst, src []T, counts []int) (r Request) {
	r.Collective = CollectiveAllGather
	r.Counts = requireCounts(counts)
	setBuffers(&r, dst, src)
	return r
}

// Gather concatenates all ranks' src, in rank order, in dst on root (MPI_Gather). On root, len(dst)
// is Size() × len(src), and src may be root's block of dst. Other ranks ignore dst, which may be
// nil.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func Gather[T any](ctx context.Context, g *Group, dst, src []T, root int) error {
	var r Request
	r.Collective = CollectiveGather
	r.Root = root
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// GatherRequest returns the request that [Gather] runs.
func GatherRequest[T any](dst, src []T, root int) (r Request) {
	r.Collective = CollectiveGather
	r.Root = root
	setBuffers(&r, dst, src)
	return r
}

// GatherV is [Gather] with counts[r] elements from rank r. Unlike MPI_Gatherv, it requires the same
// counts on all ranks.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func GatherV[T any](ctx context.Context, g *Group, dst, src []T, counts []int, root int) error {
	var r Request
	r.Collective = CollectiveGather
	r.Counts = requireCounts(counts)
	r.Root = root
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// GatherVRequest returns the request that [GatherV] runs.
func GatherVRequest[T any](dst, src []T, counts []int, root int) (r Request) {
	r.Collective = CollectiveGather
	r.Counts = requireCounts(counts)
	r.Root = root
	setBuffers(&r, dst, src)
	return r
}

// Scatter copies block r of root's src to dst on rank r (MPI_Scatter). On root, len(src) is Size()
// × len(dst), and dst may be root's block of src. Other ranks ignore src, which may be nil.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func Scatter[T any](ctx context.Context, g *Group, dst, src []T, root int) error {
	var r Request
	r.Collective = CollectiveScatter
	r.Root = root
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// ScatterRequest returns the request that [Scatter] runs.
func ScatterRequest[T any](dst, src []T, root int) (r Request) {
	r.Collective = CollectiveScatter
	r.Root = root
	setBuffers(&r, dst, src)
	return r
}

// ScatterV is [Scatter] with counts[r] elements for rank r. Unlike MPI_Scatterv, it requires the
// same counts on all ranks.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func ScatterV[T any](ctx context.Context, g *Group, dst, src []T, counts []int, root int) error {
	var r Request
	r.Collective = CollectiveScatter
	r.Counts = requireCounts(counts)
	r.Root = root
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// ScatterVRequest returns the request that [ScatterV] runs.
func ScatterVRequest[T any](dst, src []T, counts []int, root int) (r Request) {
	r.Collective = CollectiveScatter
	r.Counts = requireCounts(counts)
	r.Root = root
	setBuffers(&r, dst, src)
	return r
}

// AllToAll copies block j of src on rank i to block i of dst on rank j (MPI_Alltoall). dst and src
// are disjoint and have the same length, a multiple of Size().
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllToAll[T any](ctx context.Context, g *Group, dst, src []T) error {
	var r Request
	r.Collective = CollectiveAllToAll
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// AllToAllRequest returns the request that [AllToAll] runs.
func AllToAllRequest[T any](dst, src []T) (r Request) {
	r.Collective = CollectiveAllToAll
	setBuffers(&r, dst, src)
	return r
}

// AllToAllV is [AllToAll] with blocks of different lengths (MPI_Alltoallv). This rank sends
// sendCounts[r] elements to rank r and receives recvCounts[r] elements from it; blocks are
// contiguous. If a sender and a receiver disagree, the receiver returns [ErrMismatch]. To obtain
// recvCounts, call AllToAll on sendCounts. [Exchange] does both, and allocates the result.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllToAllV[T any](ctx context.Context, g *Group, dst, src []T, sendCounts, recvCounts []int) error {
	var r Request
	r.Collective = CollectiveAllToAll
	r.Counts = requireCounts(sendCounts)
	r.RecvCounts = requireCounts(recvCounts)
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// AllToAllVRequest returns the request that [AllToAllV] runs.
func AllToAllVRequest[T any](dst, src []T, sendCounts, recvCounts []int) (r Request) {
	r.Collective = CollectiveAllToAll
	r.Counts = requireCounts(sendCounts)
	r.RecvCounts = requireCounts(recvCounts)
	setBuffers(&r, dst, src)
	return r
}

// Broadcast copies root's x to x on every other rank (MPI_Bcast). len(x), T and root must be the
// same on all ranks.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func Broadcast[T any](ctx context.Context, g *Group, x []T, root int) error {
	return BroadcastTo(ctx, g, x, x, root)
}

// BroadcastTo is the out-of-place form of [Broadcast]: it copies root's src to dst on every rank,
// including root. On root, dst and src have the same length and are either the same slice or
// disjoint. Other ranks ignore src, which may be nil.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func BroadcastTo[T any](ctx context.Context, g *Group, dst, src []T, root int) error {
	var r Request
	r.Collective = CollectiveBroadcast
	r.Root = root
	setBuffers(&r, dst, src)
	return g.do(ctx, &r)
}

// BroadcastRequest returns the request that [BroadcastTo] runs.
func BroadcastRequest[T any](dst, src []T, root int) (r Request) {
	r.Collective = CollectiveBroadcast
	r.Root = root
	setBuffers(&r, dst, src)
	return r
}

// Barrier returns when every rank has called it (MPI_Barrier).
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func (g *Group) Barrier(ctx context.Context) error {
	return g.do(ctx, &Request{kind: barrierRequest})
}

// BarrierRequest returns the request that [Group.Barrier] runs.
func BarrierRequest() Request { return Request{kind: barrierRequest} }

// setBuffers sets the buffers and the element type of r. The constructors return no error, so an
// invalid type is stored in r.err and reported when r is used.
func setBuffers[T any](r *Request, dst, src []T) {
	r.Dst = mem.Of(dst)
	r.Src = mem.Of(src)
	r.Type = reduce.TypeOf[T]()
	if r.Type == 0 {
		rejectType[T](r)
	}
}

// rejectType makes r fail, because T cannot be an element type.
func rejectType[T any](r *Request) {
	r.Dst = mem.Memory{} // the buffers may contain pointers
	r.Src = mem.Memory{}
	r.err = errs.Invalidf("%s: %w", r.name(), reduce.CheckType[T]())
}

// requireCounts replaces nil counts with an empty slice, which fails validation. In a Request, nil counts mean
// blocks of equal length, so a call such as AllGatherV with nil counts would otherwise run as an AllGather.
func requireCounts(counts []int) []int {
	if counts == nil {
		return []int{}
	}
	return counts
}
