package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// AllReduce replaces x on every rank by the element-wise combination of all
// ranks' x. len(x), T and op must be the same on all ranks; an empty x is
// allowed. x is the caller's again when AllReduce returns; after an error its
// content is undefined.
func AllReduce[T reduce.Number](ctx context.Context, g *Group, x []T, op reduce.Op) error {
	return AllReduceTo(ctx, g, x, x, op)
}

// AllReduceTo is AllReduce from src to dst, which are equally long and either
// the same slice or disjoint. src is not written unless it is dst.
func AllReduceTo[T reduce.Number](ctx context.Context, g *Group, dst, src []T, op reduce.Op) error {
	return run(ctx, g, schedule.AllReduce, dst, src, op, 0, nil, nil)
}

// Reduce combines all ranks' src and leaves the result in dst on root. The slices are equally long, and either the same or disjoint. On
// other ranks dst is ignored, and may be nil.
func Reduce[T reduce.Number](ctx context.Context, g *Group, dst, src []T, op reduce.Op, root int) error {
	return run(ctx, g, schedule.Reduce, dst, src, op, root, nil, nil)
}

// ReduceScatter combines all ranks' src, block by block, and leaves block r on
// rank r in dst. len(src) is Size()·len(dst). In place, dst is this rank's block
// of src. src's other blocks are not written.
func ReduceScatter[T reduce.Number](ctx context.Context, g *Group, dst, src []T, op reduce.Op) error {
	return run(ctx, g, schedule.ReduceScatter, dst, src, op, 0, nil, nil)
}

// ReduceScatterV is ReduceScatter for blocks of different lengths: blocks has that of every rank's, in elements, and is the same on all
// ranks. len(dst) is this rank's, and len(src) that of all together.
func ReduceScatterV[T reduce.Number](ctx context.Context, g *Group, dst, src []T, blocks []int, op reduce.Op) error {
	return run(ctx, g, schedule.ReduceScatter, dst, src, op, 0, blocks, nil)
}

// Scan leaves in dst on each rank the combination of the src of all ranks up to its own, in rank order. dst and src are equally long, and
// either the same slice or disjoint.
func Scan[T reduce.Number](ctx context.Context, g *Group, dst, src []T, op reduce.Op) error {
	return run(ctx, g, schedule.Scan, dst, src, op, 0, nil, nil)
}

// AllGather collects the ranks' src in dst on every rank, in rank order.
// len(dst) is Size()·len(src). In place, src is this rank's block of dst.
func AllGather[T reduce.Number](ctx context.Context, g *Group, dst, src []T) error {
	return run(ctx, g, schedule.AllGather, dst, src, reduce.Op{}, 0, nil, nil)
}

// AllGatherV is AllGather for blocks of different lengths, see ReduceScatterV. To learn the lengths, AllGather them first.
func AllGatherV[T reduce.Number](ctx context.Context, g *Group, dst, src []T, blocks []int) error {
	return run(ctx, g, schedule.AllGather, dst, src, reduce.Op{}, 0, blocks, nil)
}

// Gather collects the ranks' src in dst on root, in rank order. There len(dst) is Size()·len(src); elsewhere dst is ignored, and may be nil.
// In place, src is root's block of dst.
func Gather[T reduce.Number](ctx context.Context, g *Group, dst, src []T, root int) error {
	return run(ctx, g, schedule.Gather, dst, src, reduce.Op{}, root, nil, nil)
}

// GatherV is Gather for blocks of different lengths, see ReduceScatterV.
func GatherV[T reduce.Number](ctx context.Context, g *Group, dst, src []T, blocks []int, root int) error {
	return run(ctx, g, schedule.Gather, dst, src, reduce.Op{}, root, blocks, nil)
}

// Scatter sends block r of root's src to dst on rank r. On root len(src) is Size()·len(dst); elsewhere src is ignored, and may be nil. In
// place, dst is root's block of src.
func Scatter[T reduce.Number](ctx context.Context, g *Group, dst, src []T, root int) error {
	return run(ctx, g, schedule.Scatter, dst, src, reduce.Op{}, root, nil, nil)
}

// ScatterV is Scatter for blocks of different lengths, see ReduceScatterV.
func ScatterV[T reduce.Number](ctx context.Context, g *Group, dst, src []T, blocks []int, root int) error {
	return run(ctx, g, schedule.Scatter, dst, src, reduce.Op{}, root, blocks, nil)
}

// AllToAll sends block r of each rank's src to rank r, which finds them in dst in the order of the ranks they come from. dst and src are
// equally long, a multiple of Size(), and disjoint.
func AllToAll[T reduce.Number](ctx context.Context, g *Group, dst, src []T) error {
	return run(ctx, g, schedule.AllToAll, dst, src, reduce.Op{}, 0, nil, nil)
}

// AllToAllV is AllToAll for blocks of different lengths: to has the lengths in elements of src's blocks, by the rank that gets them, and from
// those of dst's, by the rank they come from. Each rank knows its own only; AllToAll tells them to the others.
func AllToAllV[T reduce.Number](ctx context.Context, g *Group, dst, src []T, to, from []int) error {
	return run(ctx, g, schedule.AllToAll, dst, src, reduce.Op{}, 0, to, from)
}

// Broadcast copies root's x to x on every other rank. len(x), T and root must be
// the same on all ranks.
func Broadcast[T reduce.Number](ctx context.Context, g *Group, x []T, root int) error {
	return BroadcastTo(ctx, g, x, x, root)
}

// BroadcastTo is Broadcast from root's src to dst on every rank, root's included.
// On root, dst and src are equally long and either the same slice or disjoint; on
// other ranks src is ignored.
func BroadcastTo[T reduce.Number](ctx context.Context, g *Group, dst, src []T, root int) error {
	return run(ctx, g, schedule.Broadcast, dst, src, reduce.Op{}, root, nil, nil)
}

// RequestOf describes an AllReduce from src to dst for Start; dst and src may be
// the same slice.
func RequestOf[T reduce.Number](dst, src []T, op reduce.Op) Request {
	return Request{Collective: schedule.AllReduce, Type: reduce.TypeOf[T](), Op: op, Dst: mem.Of(dst), Src: mem.Of(src)}
}

// run runs a collective on slices.
func run[T reduce.Number](ctx context.Context, g *Group, c schedule.Collective, dst, src []T, op reduce.Op, root int, blocks, inbound []int) error {
	r := Request{Collective: c, Type: reduce.TypeOf[T](), Op: op, Dst: mem.Of(dst), Src: mem.Of(src), Root: root, Counts: blocks, RecvCounts: inbound}
	return g.do(ctx, &r, false)
}
