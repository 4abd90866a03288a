package bench

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A binder turns the arguments of a blocking library call into a function that makes the call.
type binder interface {
	collective(r allreduce.Request) step
	// allReducePrefix binds an AllReduce of the first count elements of r's buffers.
	allReducePrefix(r allreduce.Request) func(ctx context.Context, count int) error
	send(src mem.Memory, peer int) step
	recv(dst mem.Memory, peer int) step
}

// newBinder returns the binder for elements of type t.
//
// Applications pass slices to functions such as allreduce.Send, which save the time to copy and
// validate a Request. That is a measurable part of a small call, so the types that are compared with
// other libraries use those functions too. They require host memory and a real group.
func newBinder(g Group, t reduce.Type, onDevice bool) binder {
	requests := requestBinder{group: g, typ: t}
	adapter, isReal := g.(groupAdapter)
	if !isReal || onDevice {
		return requests
	}

	switch t {
	case reduce.Float32:
		return sliceBinder[float32]{group: adapter.Group, fallback: requests}
	case reduce.BF16:
		return sliceBinder[reduce.BFloat16]{group: adapter.Group, fallback: requests}
	}
	return requests
}

// requestBinder calls Group.Do, which accepts any type and memory.
type requestBinder struct {
	group Group
	typ   reduce.Type
}

func (b requestBinder) collective(r allreduce.Request) step { return b.bind(r) }

func (b requestBinder) send(src mem.Memory, peer int) step {
	return b.bind(sendRequest(b.typ, src, peer))
}

func (b requestBinder) recv(dst mem.Memory, peer int) step {
	return b.bind(recvRequest(b.typ, dst, peer))
}

func (b requestBinder) bind(r allreduce.Request) step {
	return func(ctx context.Context) error { return b.group.Do(ctx, r) }
}

func (b requestBinder) allReducePrefix(r allreduce.Request) func(context.Context, int) error {
	dst, src := r.Dst, r.Src
	elem := b.typ.Size()
	return func(ctx context.Context, count int) error {
		r.Dst = dst.Slice(0, count*elem)
		r.Src = src.Slice(0, count*elem)
		return b.group.Do(ctx, r)
	}
}

func sendRequest(t reduce.Type, src mem.Memory, peer int) allreduce.Request {
	r := allreduce.SendRequest[byte](nil, peer)
	r.Type = t
	r.Src = src
	return r
}

func recvRequest(t reduce.Type, dst mem.Memory, peer int) allreduce.Request {
	r := allreduce.RecvRequest[byte](nil, peer)
	r.Type = t
	r.Dst = dst
	return r
}

// sliceBinder calls the functions of package allreduce that take slices of T.
type sliceBinder[T any] struct {
	group    *allreduce.Group
	fallback requestBinder // for a collective that is not listed here
}

func (b sliceBinder[T]) collective(r allreduce.Request) step {
	if r.Counts != nil {
		return b.unevenCollective(r)
	}

	g := b.group
	dst, src := mem.SliceOf[T](r.Dst.Bytes()), mem.SliceOf[T](r.Src.Bytes())
	switch r.Collective {
	case allreduce.CollectiveAllReduce:
		return func(ctx context.Context) error { return allreduce.AllReduceTo(ctx, g, dst, src, r.Op) }
	case allreduce.CollectiveReduce:
		return func(ctx context.Context) error { return allreduce.Reduce(ctx, g, dst, src, r.Op, r.Root) }
	case allreduce.CollectiveReduceScatter:
		return func(ctx context.Context) error { return allreduce.ReduceScatter(ctx, g, dst, src, r.Op) }
	case allreduce.CollectiveScan:
		return func(ctx context.Context) error { return allreduce.Scan(ctx, g, dst, src, r.Op) }
	case allreduce.CollectiveAllGather:
		return func(ctx context.Context) error { return allreduce.AllGather(ctx, g, dst, src) }
	case allreduce.CollectiveGather:
		return func(ctx context.Context) error { return allreduce.Gather(ctx, g, dst, src, r.Root) }
	case allreduce.CollectiveScatter:
		return func(ctx context.Context) error { return allreduce.Scatter(ctx, g, dst, src, r.Root) }
	case allreduce.CollectiveAllToAll:
		return func(ctx context.Context) error { return allreduce.AllToAll(ctx, g, dst, src) }
	case allreduce.CollectiveBroadcast:
		return func(ctx context.Context) error { return allreduce.BroadcastTo(ctx, g, dst, src, r.Root) }
	}
	return b.fallback.collective(r)
}

func (b sliceBinder[T]) unevenCollective(r allreduce.Request) step {
	g := b.group
	dst, src := mem.SliceOf[T](r.Dst.Bytes()), mem.SliceOf[T](r.Src.Bytes())
	switch r.Collective {
	case allreduce.CollectiveReduceScatter:
		return func(ctx context.Context) error { return allreduce.ReduceScatterV(ctx, g, dst, src, r.Counts, r.Op) }
	case allreduce.CollectiveAllGather:
		return func(ctx context.Context) error { return allreduce.AllGatherV(ctx, g, dst, src, r.Counts) }
	case allreduce.CollectiveGather:
		return func(ctx context.Context) error { return allreduce.GatherV(ctx, g, dst, src, r.Counts, r.Root) }
	case allreduce.CollectiveScatter:
		return func(ctx context.Context) error { return allreduce.ScatterV(ctx, g, dst, src, r.Counts, r.Root) }
	case allreduce.CollectiveAllToAll:
		return func(ctx context.Context) error { return allreduce.AllToAllV(ctx, g, dst, src, r.Counts, r.RecvCounts) }
	}
	return b.fallback.collective(r)
}

func (b sliceBinder[T]) allReducePrefix(r allreduce.Request) func(context.Context, int) error {
	dst, src := mem.SliceOf[T](r.Dst.Bytes()), mem.SliceOf[T](r.Src.Bytes())
	return func(ctx context.Context, count int) error {
		return allreduce.AllReduceTo(ctx, b.group, dst[:count], src[:count], r.Op)
	}
}

func (b sliceBinder[T]) send(src mem.Memory, peer int) step {
	x := mem.SliceOf[T](src.Bytes())
	return func(ctx context.Context) error { return allreduce.Send(ctx, b.group, x, peer) }
}

func (b sliceBinder[T]) recv(dst mem.Memory, peer int) step {
	x := mem.SliceOf[T](dst.Bytes())
	return func(ctx context.Context) error { return allreduce.Recv(ctx, b.group, x, peer) }
}
