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
	hasBindings   bool         // some call may still hold a binding; see forget
}

// An inFlightCall is a collective in inFlight.
type inFlightCall struct {
	work    *Work // guarded by the queue's lock
	ctx     context.Context
	request *Request // nil if the call was accepted in Start

	// These fields are set when the call is offered.
	dst, src mem.Memory
	bound    *boundCall // own, or that of a persistent request
	own      boundCall
}

// at returns the call that follows the first one by i.
func (f *inFlight) at(i int) *inFlightCall { return f.calls[uint(f.first+i)%job.MaxInFlight] }

// nextSlot returns the place for another call. f must not be full.
func (f *inFlight) nextSlot() *inFlightCall {
	slot := &f.calls[uint(f.first+f.len)%job.MaxInFlight]
	if *slot == nil {
		*slot = new(inFlightCall)
	}
	return *slot
}

// lastWork returns the work of the last call, or nil. The caller holds the queue's lock.
func (f *inFlight) lastWork() *Work {
	if f.len == 0 {
		return nil
	}
	return f.at(f.len - 1).work
}

// claim extends f over the collectives of q that may overlap, and reports whether it could take another one if that
// were queued. The caller holds the lock of q.
func (f *inFlight) claim(q *queue) (hasRoom bool) {
	next := *q.linkAfter(f.lastWork())
	for next != nil && f.len < len(f.calls) && next.collective.request.mayOverlap() {
		c := f.nextSlot()
		c.work = next
		c.ctx = next.op.Context()
		c.request = next.collective.request

		f.len++
		q.claimed++
		q.unclaimed.Add(-1)
		next = next.collective.next
	}
	return next == nil && f.len < len(f.calls)
}

// mayOverlap reports whether r may run together with other collectives. That requires a valid collective on
// host memory, other than a barrier. A collective with a user-defined operator runs alone, so that the operator
// is only ever called within runCollective.
func (r *Request) mayOverlap() bool {
	isOpen := r.persistent == nil || !r.persistent.closed.Load()
	isPlain := r.kind == collectiveRequest && r.err == nil && r.Tag == 0
	return isPlain && isOpen && !r.usesDevice() && !planner.IsUserOp(r.Op)
}

// clear drops the references of c to its run.
func (c *inFlightCall) clear() {
	c.work = nil
	c.ctx = nil
	c.request = nil
	c.dst = mem.Memory{}
	c.src = mem.Memory{}
	c.bound = nil
}

// pop removes the first call.
func (f *inFlight) pop() {
	f.at(0).clear()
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
		if c := f.at(i); containsAddress(c.dst, address) || containsAddress(c.src, address) {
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
		earlier := f.at(i)
		sharesMemory := mem.Overlap(r.Dst, earlier.dst) || mem.Overlap(r.Dst, earlier.src) || mem.Overlap(r.Src, earlier.dst)
		sharesJob := r.persistent != nil && r.persistent.bound == earlier.bound
		if sharesMemory || sharesJob {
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

// runInFlight runs the first call in flight, and completes the following ones that are done. It returns their total
// number. If it returns an error, that number is 1.
func (g *Group) runInFlight() (ran int, err error) {
	f := &g.inFlight
	first := f.at(0)
	if f.accepted < f.len && g.health.Err() == nil {
		if err := g.offerClaimed(); err != nil {
			_ = g.fail(first.ctx, err) // the calls then fail in their turn
		}
	}

	if f.accepted > 0 {
		err = g.runAccepted(first)
	} else if err = g.health.Err(); err == nil { // in a failed group, first may lack a request; see abandonInFlight
		err = g.dispatch(first.ctx, first.request)
	}
	f.pop()
	if err != nil {
		return 1, err
	}
	return 1 + g.finishDone(), nil
}

// finishDone completes the leading calls in flight that are done, and returns their number. It never blocks, and
// leaves any failure to runInFlight. The caller holds g.mu, and must remove the calls from the queue before anything
// claims further ones.
func (g *Group) finishDone() (finished int) {
	f := &g.inFlight
	for ; f.accepted > 0; finished++ {
		c := f.at(0)
		if c.ctx.Err() != nil || g.health.Err() != nil || !g.conns.Runner.TryFinish(c.ctx) {
			break
		}

		entry := &c.bound.compiled.Entry
		if !g.log.BeginPlain(entry) {
			g.log.Begin(c.ctx, entry, false)
		}
		g.buffers.End(&c.bound.binding)
		g.log.End(entry, nil)

		c.releaseUnlessKept()
		f.pop()
	}
	return finished
}

func (c *inFlightCall) releaseUnlessKept() {
	if c.bound.mustRelease() {
		c.bound.binding.Release()
	}
}

// runAccepted completes c, which is the first call in flight.
func (g *Group) runAccepted(c *inFlightCall) error {
	defer c.releaseUnlessKept()
	defer g.buffers.End(&c.bound.binding) // in case the call never runs

	if err := g.health.Err(); err != nil {
		_ = g.fail(c.ctx, err) // the transport and the local peers may still be using the buffers
		return err
	}
	return g.runCollective(c.ctx, &Request{Dst: c.dst, Src: c.src}, c.bound)
}

// offerQueued offers the collectives that have been queued since the running one began. The runner calls it.
func (g *Group) offerQueued() error {
	if g.inFlight.accepted == 0 { // the running one is alone
		return nil
	}

	g.queue.Lock()
	g.queue.hasRoomInFlight = g.inFlight.claim(&g.queue)
	g.queue.Unlock()
	return g.offerClaimed()
}

// offerClaimed offers the claimed calls to the runner in order, as far as possible. An error must abort the group.
func (g *Group) offerClaimed() error {
	for f := &g.inFlight; f.accepted < f.len; {
		c := f.at(f.accepted)
		if accepted, err := g.offer(c, c.request); !accepted || err != nil {
			return err
		}
	}
	return nil
}

// offer passes r to the runner as c, the call after the accepted ones, and reports whether the runner accepted it. An
// invalid request is not accepted, and the caller reports its error later.
func (g *Group) offer(c *inFlightCall, r *Request) (accepted bool, err error) {
	f := &g.inFlight
	if f.accepted == 0 {
		f.span = addressRange{start: ^uintptr(0)}
	} else if f.conflicts(r) {
		return false, nil
	}
	if c.ctx.Err() != nil || !g.bindInFlight(c, r) {
		return false, nil
	}

	j := &c.bound.compiled.Job
	seq := g.log.Completed() + 1 + uint64(f.accepted)
	j.SetSeq(seq)
	if g.buffers.Begin(&c.bound.binding) == nil {
		accepted, err = g.conns.Runner.Start(j)
	}
	if !accepted {
		g.buffers.End(&c.bound.binding)
		c.releaseUnlessKept()
		return false, err
	}

	// The job, unlike a request that has not been validated, lacks a buffer that this rank ignores.
	if j.ResultLen > 0 {
		c.dst = r.Dst
		f.span.add(c.dst)
	}
	if j.SourceLen > 0 {
		c.src = r.Src
		f.span.add(c.src)
	}
	f.accepted++

	if g.queue.hasRemoteRanks || g.log.Observed() { // within a host, announcing would be a measurable part of the call
		g.log.Announce(seq, &c.bound.compiled.Entry)
	}
	return true, err
}

// bindInFlight sets c.bound for r, and reports whether r is valid and can overlap with other calls.
func (g *Group) bindInFlight(c *inFlightCall, r *Request) bool {
	c.bound = &c.own
	if p := r.persistent; p != nil {
		c.bound = p.bound
	} else if g.selectCall(c.bound, r) != nil {
		return false
	}

	if !g.conns.Runner.CanOverlap(&c.bound.compiled.Job) {
		return false
	}
	if !g.buffers.Valid(&c.bound.binding) && g.bind(c.bound, r) != nil {
		return false
	}
	g.inFlight.hasBindings = true
	return true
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
