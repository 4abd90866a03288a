package allreduce

import (
	"context"
	"slices"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
)

// A batch is the first few queued collectives, if they are small and independent of each other. The runner advances
// all of them whenever it runs one, so they share their round trips. Each still runs, is recorded and completes in
// its turn. The batch is guarded by Group.mu.
//
//	queue     | complete | complete | running | started | started | queued | ...
//	calls      0          1          next                          len
type batch struct {
	candidates  []candidate  // from collect; those that have run or have not been started are zero
	calls       []*boundCall // for the candidates that have been started; the rest of the array holds spare ones
	next        int          // index in calls of the first that has not run
	hasBindings bool         // see forget
	span        addressRange // contains the buffers of all calls
}

// A candidate is a queued collective that may join the batch.
type candidate struct {
	ctx     context.Context
	request *Request
}

// An addressRange is the addresses from start up to but excluding end.
type addressRange struct{ start, end uintptr }

// collect notes first and the collectives behind it as candidates, and returns their number. The caller holds the
// lock of the queue, and must not complete them before Group.startBatch has returned.
func (b *batch) collect(first *Work) int {
	b.candidates = b.candidates[:0]
	b.calls = b.calls[:0]
	b.next = 0

	for w := first; w != nil && len(b.candidates) < pipeline.MaxStarted; w = w.collective.next {
		if !w.collective.request.mayJoinBatch() {
			break
		}
		b.candidates = append(b.candidates, candidate{w.op.Context(), w.collective.request})
	}
	return len(b.candidates)
}

// maxBatched is the buffer size in bytes above which a collective gains nothing from a batch.
const maxBatched = 64 << 10

// mayJoinBatch reports whether r is a small collective of the user on host memory.
func (r *Request) mayJoinBatch() bool {
	isSmall := max(r.Dst.Len(), r.Src.Len()) <= maxBatched
	isOpen := r.persistent == nil || !r.persistent.closed.Load()
	isPlain := r.kind == collectiveRequest && r.err == nil && r.Tag == 0
	return isPlain && isSmall && isOpen && !r.usesDevice()
}

// forget drops the references to the caller's memory. A batch keeps its bindings, because the next one probably
// has the same buffers, but only until the group compiles a call outside a batch.
func (b *batch) forget() {
	for _, call := range b.calls[:cap(b.calls)] {
		if call != nil {
			call.binding.Release()
		}
	}
	b.hasBindings = false
}

// contains reports whether address is in a buffer of a call that has been started and has not run.
func (b *batch) contains(address uintptr) bool {
	return slices.ContainsFunc(b.candidates[b.next:len(b.calls)], func(c candidate) bool { return c.request.contains(address) })
}

// remaining returns the number of started calls that have not run.
func (b *batch) remaining() int { return len(b.calls) - b.next }

// startBatch starts as many of the candidates as possible, and drops the others. If the runner fails, it aborts the
// group, and so the calls fail in their turn.
func (g *Group) startBatch(ctx context.Context) {
	b := &g.batch
	if len(b.candidates) > 1 && g.health.Err() == nil {
		if err := g.startCandidates(); err != nil {
			_ = g.fail(ctx, err)
		}
	}
	clear(b.candidates[len(b.calls):])
}

func (g *Group) startCandidates() error {
	first := g.log.Begun() + 1
	for i := range g.batch.candidates {
		if started, err := g.startCandidate(i, first+uint64(i)); !started || err != nil {
			return err
		}
	}
	return nil
}

// startCandidate starts candidate i as collective seq, and reports whether it has done so. Whatever is wrong with
// the request is left for dispatch to report.
func (g *Group) startCandidate(i int, seq uint64) (started bool, err error) {
	b := &g.batch
	r := b.candidates[i].request
	if b.candidates[i].ctx.Err() != nil || b.conflicts(i) {
		return false, nil
	}

	// A user-defined operator must run in its turn; see leaveOperator.
	call := b.spareCall()
	if g.selectCall(call, r) != nil || call.compiled.UserOp {
		return false, nil
	}
	if !g.buffers.Valid(&call.binding) && g.bind(call, r) != nil {
		return false, nil
	}

	job := &call.compiled.Job
	job.SetSeq(seq)
	started, err = g.mesh.Runner.Start(job)
	if started {
		b.calls = append(b.calls, call)
		b.hasBindings = true
	} else {
		call.binding.Release()
	}
	return started, err
}

// spareCall returns the memory for the next element of b.calls, without changing its length. Earlier batches
// leave their calls in the array beyond that length, so it allocates only if this batch gets further than they did.
func (b *batch) spareCall() *boundCall {
	n := len(b.calls)
	if n == cap(b.calls) || b.calls[:n+1][n] == nil {
		b.calls = append(b.calls, new(boundCall))[:n]
	}
	return b.calls[:n+1][n]
}

// conflicts reports whether candidate i writes memory that an earlier one uses, or reads memory that one writes. It
// must be called for the candidates in order.
func (b *batch) conflicts(i int) bool {
	r := b.candidates[i].request
	if i == 0 {
		b.span = addressRange{start: ^uintptr(0)}
	}

	// Buffers in ascending or descending order need no comparison with each of the earlier ones.
	mayOverlap := b.span.overlaps(r.Dst) || b.span.overlaps(r.Src)
	b.span.add(r.Dst)
	b.span.add(r.Src)
	if !mayOverlap {
		return false
	}

	for _, c := range b.candidates[:i] {
		earlier := c.request
		if mem.Overlap(r.Dst, earlier.Dst) || mem.Overlap(r.Dst, earlier.Src) || mem.Overlap(r.Src, earlier.Dst) {
			return true
		}
	}
	return false
}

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

// runBatch runs the next call of the batch, and the following ones as long as they need not wait. It returns how
// many it has run. All but the last have succeeded.
func (g *Group) runBatch() (ran int, err error) {
	b := &g.batch
	for {
		call := b.calls[b.next]
		c := b.candidates[b.next]
		b.candidates[b.next] = candidate{}
		b.next++
		ran++

		err = g.health.Err()
		if err == nil {
			err = g.runCollective(c.ctx, c.request, call)
		} else {
			_ = g.fail(c.ctx, err) // the call has begun, and may have borrowed from a peer
		}
		if call.binding.Temporary() {
			call.binding.Release()
		}
		if err != nil || !g.mesh.Runner.NextIsReady() {
			return ran, err
		}
	}
}
