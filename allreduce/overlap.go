package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/mem"
)

// inFlight holds the collectives at the front of the queue that may overlap in time. A collective is claimed
// when it is added to inFlight, and accepted when the runner (pipeline.Runner) has started it. The runner
// advances all accepted collectives together, but they are recorded and completed in queue order. inFlight is
// guarded by Group.mu.
//
//	queue   | running | accepted | accepted | claimed | claimed | queued | ...
//	         0                               accepted            len
//
// A collective stays claimed but not accepted while the runner has no room for it, or while an earlier
// collective uses the same memory.
type inFlight struct {
	calls         [job.MaxInFlight]*inFlightCall // used cyclically; nil until first used
	first         int                            // index in calls
	accepted, len int
	span          addressRange // contains the buffers of the accepted calls
	polled        bool         // a caller that waits for something else is completing calls; see Group.pollStarted
	hasBindings   bool         // some call may still hold a binding; see forget
}

// An inFlightCall is a collective in inFlight.
type inFlightCall struct {
	work    *Work // guarded by the queue's lock
	ctx     context.Context
	request *Request
	bound   *boundCall // own, or that of a persistent request
	own     boundCall
}

// at returns the call that follows the first one by i.
func (f *inFlight) at(i int) *inFlightCall { return f.calls[uint(f.first+i)%job.MaxInFlight] }

// claim extends f over the collectives of q that may overlap. The caller holds the lock of q.
func (f *inFlight) claim(q *queue) {
	next := q.head
	if f.len > 0 {
		next = f.at(f.len - 1).work.collective.next
	}

	for next != nil && f.len < len(f.calls) && next.collective.request.mayOverlap() {
		if f.at(f.len) == nil {
			f.calls[(f.first+f.len)%len(f.calls)] = new(inFlightCall)
		}
		c := f.at(f.len)
		c.work = next
		c.ctx = next.op.Context()
		c.request = next.collective.request

		f.len++
		next = next.collective.next
	}

	q.claimed = f.len
	q.hasRoomInFlight = next == nil && f.len < len(f.calls)
}

// mayOverlap reports whether r may run together with other collectives. That requires a valid collective on
// host memory, other than a barrier. A collective with a user-defined operator runs alone, so that the operator
// is only ever called within runCollective.
func (r *Request) mayOverlap() bool {
	isOpen := r.persistent == nil || !r.persistent.closed.Load()
	isPlain := r.kind == collectiveRequest && r.err == nil && r.Tag == 0
	return isPlain && isOpen && !r.usesDevice() && !planner.IsUserOp(r.Op)
}

// pop removes the first call.
func (f *inFlight) pop() {
	c := f.at(0)
	c.work = nil
	c.ctx = nil
	c.request = nil
	c.bound = nil

	f.accepted = max(f.accepted-1, 0)
	f.len--
	f.first = (f.first + 1) % len(f.calls)
	if f.len == 0 { // if the same series of calls follows, each finds its compiled call and binding in its old slot
		f.first = 0
	}
}

// forget releases the bindings of all slots, which refer to the caller's memory. A slot keeps its binding after
// its call has completed, because the program will probably repeat the call with the same buffers. The group
// calls forget when it runs a non-persistent collective outside of inFlight, and when it closes. No call may be
// in flight.
func (f *inFlight) forget() {
	for _, c := range f.calls {
		if c != nil {
			c.own.binding.Release()
		}
	}
	f.hasBindings = false
}

// contains reports whether address is in a buffer of an accepted call.
func (f *inFlight) contains(address uintptr) bool {
	for i := range f.accepted {
		if f.at(i).request.contains(address) {
			return true
		}
	}
	return false
}

// conflicts reports whether r writes memory that an accepted call uses, or reads memory that one writes.
func (f *inFlight) conflicts(r *Request) bool {
	// Buffers in ascending or descending order need no comparison with each of the earlier ones.
	if !f.span.overlaps(r.Dst) && !f.span.overlaps(r.Src) && r.persistent == nil {
		return false
	}

	for i := range f.accepted {
		earlier := f.at(i).request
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

// runInFlight runs the first call in flight, and the following ones as long as they need not wait. It returns how
// many it has run. All but the last have succeeded.
func (g *Group) runInFlight() (ran int, err error) {
	f := &g.inFlight
	first := f.at(0)
	polled := f.polled
	f.polled = false
	if g.health.Err() == nil && !polled && f.accepted < f.len {
		if err := g.offerClaimed(g.log.Begun() + 1); err != nil {
			_ = g.fail(first.ctx, err) // the calls then fail in their turn
		}
	}

	if f.accepted == 0 {
		defer f.pop()
		return 1, g.dispatch(first.ctx, first.request)
	}

	// The calls that this loop completes are removed from the queue only after it returns. Meanwhile, the queue
	// and inFlight begin with different calls, so offerQueued must not run. It cannot: only the runner's progress
	// loop calls offerQueued, and a call for which NextIsReady is true skips that loop.
	for {
		err = g.runAccepted(f.at(0), polled)
		f.pop()
		ran++
		if err != nil || !g.conns.Runner.NextIsReady() {
			return ran, err
		}
	}
}

func (c *inFlightCall) releaseUnlessKept() {
	if c.bound.mustRelease() {
		c.bound.binding.Release()
	}
}

// runAccepted completes c, which is the first call in flight. If polled is set, c is done and succeeds even if its
// context has ended, because aborting the group would hold up a caller that is waiting for something else.
func (g *Group) runAccepted(c *inFlightCall, polled bool) error {
	defer c.releaseUnlessKept()
	defer g.buffers.End(&c.bound.binding) // in case the call never runs

	if err := g.health.Err(); err != nil {
		_ = g.fail(c.ctx, err) // the transport and the local peers may still be using the buffers
		return err
	}
	ctx := c.ctx
	if polled && ctx.Err() != nil {
		ctx = context.WithoutCancel(ctx)
	}
	return g.runCollective(ctx, c.request, c.bound)
}

// offerQueued offers the collectives that have been queued since the running one began. The runner calls it.
func (g *Group) offerQueued() error {
	if g.inFlight.accepted == 0 { // the running one is alone
		return nil
	}

	g.queue.Lock()
	g.inFlight.claim(&g.queue)
	g.queue.Unlock()
	return g.offerClaimed(g.log.Begun())
}

// offerClaimed offers the claimed calls to the runner in order, as far as possible. firstSeq is the sequence
// number of the first call in flight. An error must abort the group.
func (g *Group) offerClaimed(firstSeq uint64) error {
	f := &g.inFlight
	if f.accepted == 0 {
		f.span = addressRange{start: ^uintptr(0)}
	}

	for f.accepted < f.len {
		c := f.at(f.accepted)
		if c.ctx.Err() != nil || f.conflicts(c.request) {
			return nil
		}

		accepted, err := g.offer(c, firstSeq+uint64(f.accepted))
		if accepted {
			f.accepted++
			f.span.add(c.request.Dst)
			f.span.add(c.request.Src)
		}
		if !accepted || err != nil {
			return err
		}
	}
	return nil
}

// offer passes c to the runner as collective seq, and reports whether the runner accepted it. An invalid request is
// not accepted; dispatch reports its error later.
func (g *Group) offer(c *inFlightCall, seq uint64) (accepted bool, err error) {
	c.bound = &c.own
	if p := c.request.persistent; p != nil {
		c.bound = p.bound
	} else if g.selectCall(c.bound, c.request) != nil {
		return false, nil
	}

	j := &c.bound.compiled.Job
	binding := &c.bound.binding
	if !g.conns.Runner.CanOverlap(j) {
		return false, nil
	}
	if !g.buffers.Valid(binding) && g.bind(c.bound, c.request) != nil {
		return false, nil
	}
	g.inFlight.hasBindings = true

	j.SetSeq(seq)
	if g.buffers.Begin(binding) == nil {
		accepted, err = g.conns.Runner.Start(j)
	}
	if !accepted {
		g.buffers.End(binding)
		c.releaseUnlessKept()
		return false, err
	}

	if g.queue.hasRemoteRanks || g.log.Observed() { // within a host, announcing would be a measurable part of the call
		g.log.Announce(seq, &c.bound.compiled.Entry)
	}
	return true, err
}

// abandonInFlight releases the buffers of the calls in flight, after the runner has been closed. The calls then fail
// like those that were never accepted.
func (g *Group) abandonInFlight() {
	f := &g.inFlight
	for i := range f.accepted {
		g.buffers.End(&f.at(i).bound.binding)
	}
	f.accepted = 0
	f.forget()
}
