package allreduce

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// A request takes three steps in this package: do orders it after earlier requests, dispatch finds
// its compiled call and binds its buffers, and runCollective hands it to the pipeline.

// Do runs r and waits for it. A collective runs after those started earlier. If ctx is done
// first, Do aborts the group, because the other ranks cannot complete the operation.
func (g *Group) Do(ctx context.Context, r Request) error { return g.do(ctx, &r) }

// doAs runs a collective that is a step of the API call named caller.
func (g *Group) doAs(ctx context.Context, caller string, r Request) error {
	r.caller = caller
	return g.do(ctx, &r)
}

// do runs r on the calling goroutine if the group is idle, and through the queue otherwise.
func (g *Group) do(ctx context.Context, r *Request) error {
	if r.isP2P() {
		return g.doP2P(ctx, r)
	}
	if g.mu.TryLock() {
		if !g.queue.busy.Load() {
			defer g.mu.Unlock()
			return g.dispatch(ctx, r)
		}
		g.mu.Unlock()
	}
	if g.inOperator() {
		return errInOperator
	}
	w := g.enqueue(ctx, r)
	if !w.await(ctx) {
		g.queue.cancel(w, g.health.Publish(g.health.Attribute(ctx.Err())))
	}
	return w.Wait(context.Background()) // complete, or about to fail
}

// A boundCall is a compiled call and the buffers it last ran on.
type boundCall struct {
	compiled *planner.CompiledCall
	binding  buffers.Binding
	dst, src uintptr // addresses of the buffers
}

// dispatch plans r, binds its buffers and runs it. The caller holds g.mu.
func (g *Group) dispatch(ctx context.Context, r *Request) (err error) {
	if err := g.health.Err(); err != nil {
		return err
	}
	switch {
	case r.err != nil:
		return r.err
	case r.persistent != nil && r.persistent.closed.Load():
		return r.persistent.checkOpen()
	case r.kind == barrierRequest:
		if g.barrier == nil {
			if g.barrier, err = g.prepare(barrierAllReduce()); err != nil {
				return err
			}
		}
		r = &g.barrier.request
	}

	b := &g.last
	if r.persistent != nil {
		b = &r.persistent.bound
	} else if err := g.selectCall(b, r); err != nil {
		return err
	}
	j := &b.compiled.Job
	if !g.buffers.Valid(&b.binding) {
		dst, src, err := r.checkBuffers(&j.Layout)
		if err != nil {
			return err
		}
		if err := g.buffers.Bind(&b.binding, j, dst, src); err != nil {
			return err
		}
		j.WaitEvent, j.DoneEvent = r.WaitEvent, r.DoneEvent
	}
	err = g.runCollective(ctx, r, b)
	// A binding keeps the caller's memory reachable, so keep it only where binding again would be a
	// measurable part of the next call.
	small := j.Eager != nil || max(j.SourceLen, j.ResultLen) <= pipeline.MaxEagerSize
	if b.binding.Temporary() || r.persistent == nil && (!small || r.usesDevice()) {
		b.binding.Release()
	}
	return err
}

// selectCall sets b.compiled for r. It keeps the binding only if r repeats the last call.
func (g *Group) selectCall(b *boundCall, r *Request) (err error) {
	sameCall := b.compiled != nil && r.matches(&b.compiled.Call)
	if dst, src := r.Dst.Address(), r.Src.Address(); !sameCall || dst != b.dst || src != b.src || r.usesDevice() {
		b.binding.Release()
		b.dst, b.src = dst, src
	}
	if !sameCall {
		var call planner.Call
		r.setCall(&call)
		if b.compiled, err = g.planner.Lookup(&call); err != nil {
			return err
		}
	}
	if w := b.compiled.Job.Wire; w != nil { // calls with different factors share a cache entry
		w.Prescale, _ = r.Op.Factor()
	}
	return nil
}

// barrierAllReduce returns the collective that implements a barrier.
func barrierAllReduce() Request {
	x := make([]byte, 1)
	r := AllReduceRequest(x, x, reduce.Max)
	r.caller = planner.BarrierCaller
	return r
}

// runCollective assigns the next sequence number to a bound call and runs it. Any error aborts the
// group.
func (g *Group) runCollective(ctx context.Context, r *Request, b *boundCall) (err error) {
	if err := ctx.Err(); err != nil {
		return g.fail(ctx, err)
	}
	compiled, j := b.compiled, &b.compiled.Job
	seq := g.health.Progress.Begin(&compiled.Fingerprint)
	wire.SetSeq(j.Fingerprint[:], seq)
	j.Seq = uint32(seq)
	g.recorder.Begin(ctx, compiled, seq)
	if compiled.UserOp {
		g.operatorGoroutine.Store(callerID())
		defer g.operatorGoroutine.Store(0)
	}

	g.buffers.Begin(&b.binding)
	old := debug.SetPanicOnFault(true) // turn an access to unmapped memory into an error
	err = g.mesh.Runner.Run(ctx, j)
	debug.SetPanicOnFault(old)
	if err == nil {
		err = g.buffers.CheckBinding(&b.binding)
	}
	if err != nil {
		err = g.fail(ctx, g.attributeFault(r, err))
	}
	g.buffers.End(&b.binding)
	g.recorder.End(compiled, err)
	g.health.Progress.End()
	return err
}

// fail aborts the group on all ranks because the running operation failed with err, and returns the
// group's first error. No transport request is outstanding afterward.
func (g *Group) fail(ctx context.Context, err error) error {
	err = g.health.Fail(ctx, err)
	g.mesh.Disconnect()
	g.mesh.Runner.Drain()
	return err
}

// attributeFault attributes a memory fault to the rank that owns the buffer, which may not be the
// rank that accessed it. It returns other errors unchanged.
func (g *Group) attributeFault(r *Request, err error) error {
	var fault interface{ Addr() uintptr } // see debug.SetPanicOnFault
	var op *transport.OpError
	owner := -1
	switch {
	case errors.Is(err, transport.ErrFault):
		owner = g.rank
	case errors.Is(err, transport.ErrPeerFault) && errors.As(err, &op):
		owner = op.Peer
	case !errors.As(err, &fault):
	case containsAddress(r.Src, fault.Addr()) || containsAddress(r.Dst, fault.Addr()):
		owner = g.rank
	default:
		owner = g.mesh.Runner.OwnerOf(fault.Addr())
	}
	if owner < 0 {
		return err
	}
	return g.health.Blame(owner,
		fmt.Errorf("%w: src or dst cannot be read or written: the memory is freed, unmapped or read-only", ErrAborted))
}

func containsAddress(m mem.Memory, address uintptr) bool {
	return address-m.Address() < uintptr(m.Len())
}

var errInOperator = errs.Invalidf("a reduction operator called the group that is running it, which would deadlock; " +
	"make the call after the collective returns")

// lock acquires g.mu, unless that would deadlock because the caller is a user-defined operator.
func (g *Group) lock() error {
	if !g.mu.TryLock() {
		if g.inOperator() {
			return errInOperator
		}
		g.mu.Lock()
	}
	return nil
}

// inOperator reports whether the caller is a user-defined operator invoked by a collective of g.
func (g *Group) inOperator() bool {
	id := g.operatorGoroutine.Load()
	return id != 0 && id == callerID()
}
