package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/mem"
)

// A window is the front of the queue, whose collectives may overlap. The runner advances all that have been started
// whenever it runs one. Each is still recorded and completes in its turn, and the window then slides on. It is
// guarded by Group.mu.
//
//	queue   | running | started | started | claimed | claimed | queued | ...
//	         0                             started             len
//
// A claimed collective waits for room in the runner, or for an earlier one that shares its memory.
type window struct {
	calls        [job.MaxInFlight]*windowCall // used cyclically; nil until first used
	first        int                          // index in calls
	started, len int
	span         addressRange // contains the buffers of the started calls
	hasBindings  bool         // some call may still hold a binding; see forget
}

// A windowCall is a collective in the window.
type windowCall struct {
	work    *Work // guarded by the queue's lock
	ctx     context.Context
	request *Request
	bound   *boundCall // own, or that of a persistent request
	own     boundCall
}

// at returns the call that follows the first one by i.
func (w *window) at(i int) *windowCall { return w.calls[uint(w.first+i)%job.MaxInFlight] }

// claim extends w over the collectives of q that may overlap. The caller holds the lock of q.
func (w *window) claim(q *queue) {
	next := q.head
	if w.len > 0 {
		next = w.at(w.len - 1).work.collective.next
	}

	for next != nil && w.len < len(w.calls) && next.collective.request.mayOverlap() {
		if w.at(w.len) == nil {
			w.calls[(w.first+w.len)%len(w.calls)] = new(windowCall)
		}
		c := w.at(w.len)
		c.work = next
		c.ctx = next.op.Context()
		c.request = next.collective.request

		w.len++
		next = next.collective.next
	}

	q.claimed = w.len
	q.windowIsOpen = next == nil && w.len < len(w.calls)
}

// mayOverlap reports whether r is a collective of the user on host memory. A user-defined operator must run in its
// turn; see runUserOp.
func (r *Request) mayOverlap() bool {
	isOpen := r.persistent == nil || !r.persistent.closed.Load()
	isPlain := r.kind == collectiveRequest && r.err == nil && r.Tag == 0
	return isPlain && isOpen && !r.usesDevice() && !planner.IsUserOp(r.Op)
}

// slide removes the first call.
func (w *window) slide() {
	c := w.at(0)
	c.work = nil
	c.ctx = nil
	c.request = nil
	c.bound = nil

	w.started = max(w.started-1, 0)
	w.len--
	w.first = (w.first + 1) % len(w.calls)
	if w.len == 0 { // a repeated series of calls then finds its compiled calls and bindings
		w.first = 0
	}
}

// forget drops the references to the caller's memory. The window keeps its bindings, because the next calls probably
// have the same buffers, but only until the group compiles a call outside it. No call may be in flight.
func (w *window) forget() {
	for _, c := range w.calls {
		if c != nil {
			c.own.binding.Release()
		}
	}
	w.hasBindings = false
}

// contains reports whether address is in a buffer of a started call.
func (w *window) contains(address uintptr) bool {
	for i := range w.started {
		if w.at(i).request.contains(address) {
			return true
		}
	}
	return false
}

// conflicts reports whether r writes memory that a started call uses, or reads memory that one writes.
func (w *window) conflicts(r *Request) bool {
	// Buffers in ascending or descending order need no comparison with each of the earlier ones.
	if !w.span.overlaps(r.Dst) && !w.span.overlaps(r.Src) && r.persistent == nil {
		return false
	}

	for i := range w.started {
		earlier := w.at(i).request
		sharesMemory := mem.Overlap(r.Dst, earlier.Dst) || mem.Overlap(r.Dst, earlier.Src) || mem.Overlap(r.Src, earlier.Dst)
		if sharesMemory || r == earlier { // the runs of a persistent request share their job
			return true
		}
	}
	return false
}

// An addressRange is the addresses from start up to but excluding end.
type addressRange struct{ start, end uintptr }

func (a *addressRange) overlaps(m mem.Memory) bool {
	return m.Address() < a.end && a.start < m.Address()+uintptr(m.Len())
}

// add extends a to contain m.
func (a *addressRange) add(m mem.Memory) {
	if m.Len() > 0 {
		a.start = min(a.start, m.Address())
		a.end = max(a.end, m.Address()+uintptr(m.Len()))
	}
}

// runWindow runs the first call of the window, and the following ones as long as they need not wait. It returns how
// many it has run. All but the last have succeeded.
func (g *Group) runWindow() (ran int, err error) {
	w := &g.window
	first := w.at(0)
	if g.health.Err() == nil {
		if err := g.startClaimed(g.log.Begun() + 1); err != nil {
			_ = g.fail(first.ctx, err) // the calls then fail in their turn
		}
	}

	if w.started == 0 {
		defer w.slide()
		return 1, g.dispatch(first.ctx, first.request)
	}

	// The queue learns of these calls only afterward, so the window starts behind its head meanwhile. That is safe
	// because a ready call skips the progress loop, which alone calls startQueued.
	for {
		err = g.runStarted(w.at(0))
		w.slide()
		ran++
		if err != nil || !g.mesh.Runner.NextIsReady() {
			return ran, err
		}
	}
}

func (c *windowCall) releaseUnlessKept() {
	if c.bound.mustRelease() {
		c.bound.binding.Release()
	}
}

// runStarted completes c, which is the first call of the window.
func (g *Group) runStarted(c *windowCall) error {
	defer c.releaseUnlessKept()
	defer g.buffers.End(&c.bound.binding) // in case the call never runs

	if err := g.health.Err(); err != nil {
		_ = g.fail(c.ctx, err) // the transport and the local peers may still be using the buffers
		return err
	}
	return g.runCollective(c.ctx, c.request, c.bound)
}

// startQueued starts the collectives that have been queued since the running one began. The runner calls it.
func (g *Group) startQueued() error {
	if g.window.started == 0 { // the running one is alone
		return nil
	}

	g.queue.Lock()
	g.window.claim(&g.queue)
	g.queue.Unlock()
	return g.startClaimed(g.log.Begun())
}

// startClaimed starts the claimed calls in order, as far as possible. firstSeq is the sequence number of the first
// call of the window. An error must abort the group.
func (g *Group) startClaimed(firstSeq uint64) error {
	w := &g.window
	if w.started == 0 {
		w.span = addressRange{start: ^uintptr(0)}
	}

	for w.started < w.len {
		c := w.at(w.started)
		if c.ctx.Err() != nil || w.conflicts(c.request) {
			return nil
		}

		started, err := g.startCall(c, firstSeq+uint64(w.started))
		if started {
			w.started++
			w.span.add(c.request.Dst)
			w.span.add(c.request.Src)
		}
		if !started || err != nil {
			return err
		}
	}
	return nil
}

// startCall starts c as collective seq, and reports whether it has done so. Whatever is wrong with the request is
// left for dispatch to report.
func (g *Group) startCall(c *windowCall, seq uint64) (started bool, err error) {
	c.bound = &c.own
	if p := c.request.persistent; p != nil {
		c.bound = p.bound
	} else if g.selectCall(c.bound, c.request) != nil {
		return false, nil
	}

	j := &c.bound.compiled.Job
	binding := &c.bound.binding
	if !g.mesh.Runner.CanOverlap(j) {
		return false, nil
	}
	if !g.buffers.Valid(binding) && g.bind(c.bound, c.request) != nil {
		return false, nil
	}
	g.window.hasBindings = true

	j.SetSeq(seq)
	if g.buffers.Begin(binding) == nil {
		started, err = g.mesh.Runner.Start(j)
	}
	if !started {
		g.buffers.End(binding)
		c.releaseUnlessKept()
		return false, err
	}

	if g.queue.hasRemoteRanks || g.log.Observed() { // within a host, it would be a measurable part of the call
		g.log.Announce(seq, &c.bound.compiled.Entry)
	}
	return true, err
}

// abandonWindow releases the buffers of the calls in flight, after the runner has been closed. The calls then fail
// like any that has not been started.
func (g *Group) abandonWindow() {
	w := &g.window
	for i := range w.started {
		g.buffers.End(&w.at(i).bound.binding)
	}
	w.started = 0
	w.forget()
}
