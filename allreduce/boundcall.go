package allreduce

import (
	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
)

// A boundCall is a compiled call together with its binding, which attaches the caller's buffers to the call's
// job (see package buffers). It must not be copied.
type boundCall struct {
	compiled     planner.CompiledCall
	binding      buffers.Binding
	dst, src     uintptr // addresses of the buffers
	repeats      bool    // the call is persistent, or the previous one had the same buffers
	keepsBinding bool    // the binding stays in place after a run, for the next call to reuse
}

// mustRelease reports whether the binding of b ends with its run.
func (b *boundCall) mustRelease() bool { return !b.keepsBinding || b.binding.Temporary() }

// maxKeptBinding is the size in bytes of the largest buffer whose binding is kept for the next call. For larger
// buffers, binding again is not a measurable part of the call. The package documentation promises that the
// group keeps no larger buffer reachable.
const maxKeptBinding = 256 << 10

// bindAlone returns the bound call for r, which runs as a job while no other call is in flight.
func (g *Group) bindAlone(r *Request) (*boundCall, error) {
	if r.err != nil {
		return nil, r.err
	}
	if r.Tag != 0 {
		return nil, r.checkNoTag()
	}

	var b *boundCall
	switch {
	case r.persistent != nil && r.persistent.closed.Load():
		return nil, r.persistent.checkOpen()
	case r.kind == barrierRequest:
		r = &g.barrier.request
		b = &g.barrier.bound
		if err := g.selectCall(b, r); err != nil {
			return nil, err
		}
	case r.persistent != nil:
		b = r.persistent.bound
	default:
		if g.queue.hasBindings {
			g.queue.forgetBindings()
		}
		b = g.recent.callFor(r)
		if err := g.selectCall(b, r); err != nil {
			return nil, err
		}
	}

	if g.buffers.Valid(&b.binding) {
		return b, nil
	}
	return b, g.bind(b, r)
}

// endRun follows a run of b, or an attempt to begin one.
func (g *Group) endRun(b *boundCall) {
	g.buffers.End(&b.binding)
	if b.mustRelease() {
		b.binding.Release()
	}
}

// bind checks the buffers and events of r, and sets them in the job of b.
//
// Callers skip bind, and thus these checks, as long as the binding of b is valid. A request with GPU events
// never keeps its binding, so its events are checked and set for every run (see also selectCall).
func (g *Group) bind(b *boundCall, r *Request) error {
	j := &b.compiled.Job
	dst, src, err := r.checkBuffers(&j.Layout)
	if err != nil {
		return err
	}
	if err := g.buffers.Bind(&b.binding, j, dst, src); err != nil {
		return err
	}

	j.WaitEvent = r.WaitEvent
	j.DoneEvent = r.DoneEvent

	// A binding keeps the caller's memory reachable, so keep it only where that pays off.
	isSmall := max(j.SourceLen, j.ResultLen) <= maxKeptBinding
	b.keepsBinding = b.repeats && isSmall && !j.OnDevice && r.WaitEvent == nil && r.DoneEvent == nil
	return nil
}

// usesBuffersOf reports whether r has the host buffers of the previous run of b, and no GPU events.
func (b *boundCall) usesBuffersOf(r *Request) bool {
	return r.Dst.Address() == b.dst && r.Src.Address() == b.src && !r.usesDevice()
}

// selectCall compiles r into b. It keeps the binding only if r repeats the last call on the same
// host buffers.
func (g *Group) selectCall(b *boundCall, r *Request) error {
	sameCall := b.compiled.Choice != nil && r.isCall(&b.compiled.Call)
	b.repeats = sameCall && b.usesBuffersOf(r)
	if b.repeats {
		return nil
	}

	b.binding.Release()
	b.dst = r.Dst.Address()
	b.src = r.Src.Address()
	if sameCall {
		return nil
	}
	return g.compile(&b.compiled, r)
}

// compile compiles the collective r into compiled.
func (g *Group) compile(compiled *planner.CompiledCall, r *Request) error {
	r.setCall(&compiled.Call)
	err := g.planner.Compile(compiled)
	if err != nil {
		compiled.Call = planner.Call{} // it may still have the caller's counts
	}
	return err
}
