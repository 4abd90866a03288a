package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// The functions in this file advance started collectives on a goroutine that must not block in them: one that is in
// Start, or is waiting for something else. Package progress has the rules. The table shows where a goroutine is, which
// function it runs there, and what that does for a started collective. A small one usually needs only the first two:
//
//	Start                   launch        offers it to the runner, sends its messages, and only then creates its Work
//	its Wait                tryComplete   polls briefly for the peers' messages, and completes the Work
//	any other call's wait   queue.Poll    does the same once, between the polls for that other call
//	its Wait, or a worker   runNext       blocks until it is complete; see queue.go
//
// The first three hold g.mu while they use the runner, and take the queue's lock only to add or complete a Work.

// maxSentAtStart is the size in bytes of the largest buffer of a collective that begins in Start. A longer one is left
// for Wait, where it runs faster than among the calls in flight.
const maxSentAtStart = 32 << 10

// launch begins the collective r and sends what it can. It returns nil, and has no effect on the peers, if r has to wait
// for its turn or is invalid.
func (g *Group) launch(ctx context.Context, r *Request) *Work {
	if max(r.Dst.Len(), r.Src.Len()) > maxSentAtStart || !r.mayOverlap() || !g.mu.TryLock() {
		return nil
	}
	defer g.mu.Unlock()

	f := &g.inFlight
	isNext := f.accepted == f.len && g.queue.unclaimed.Load() == 0
	if !isNext || f.len == job.MaxInFlight || g.health.Err() != nil {
		return nil
	}

	c := f.nextSlot()
	c.ctx = ctx
	accepted, err := g.offer(c, r)
	if !accepted { // if err is not nil, the next offer gets it again
		c.clear()
		return nil
	}

	runner := g.conns.Runner
	if err != nil {
		runner.Abort(err)
	}
	if g.log.Observed() {
		g.log.MarkAhead(g.log.Completed() + uint64(f.accepted))
	}
	ok := err == nil && runner.Send(ctx)

	// The peers' messages are on their way meanwhile.
	w := g.newWork(r)
	g.addLaunched(w, c, r.persistent, ok)
	return w
}

// addLaunched begins w as the run of c, which the runner has just accepted. p is the persistent request of c, or nil.
// If ok is false, the runner has an error to report. The caller holds g.mu.
func (g *Group) addLaunched(w *Work, c *inFlightCall, p *prepared, ok bool) {
	var resources progress.Resources // without a Hold, because the binding of c is running
	if p != nil {
		resources.Runs = &p.runs
	}
	ctxDone := c.ctx.Done()

	w.collective.g = g
	w.collective.firstAwaited = g.log.Completed() + 1
	w.collective.beganInTime = true

	q := &g.queue
	q.Lock()
	defer q.Unlock()

	// Another goroutine may have queued a collective since launch looked. That one has to follow w.
	f := &g.inFlight
	q.Begin(c.ctx, &w.op, &w.collective, resources)
	q.insertAfter(f.lastWork(), w)
	c.work = w
	f.len++
	q.claimed++

	q.WatchContext(&w.op, ctxDone)
	if !ok {
		q.startWorker()
	}
	q.ensureDriver()
}

// eagerPolls is the number of times that tryComplete polls. They take a few times as long as a message in shared memory.
const eagerPolls = 16

// tryComplete completes w, a collective within a host, if its messages arrive very soon. That takes fewer steps than
// running the queue.
func (g *Group) tryComplete(w *Work) {
	q := &g.queue
	if q.hasRemoteRanks || !g.mu.TryLock() {
		return
	}

	finished := 0
	defer func() {
		g.mu.Unlock() // first, so that a caller that sees the completion finds the group idle
		if finished > 0 {
			q.Unlock()
		}
	}()

	polls := eagerPolls
	if g.conns.Host.Oversubscribed() { // the peer may be waiting for this CPU
		polls = 1
	}
	for ; polls > 0 && finished == 0 && g.pollShort(w); polls-- {
		finished = g.finishDone()
	}
	if finished > 0 {
		q.Lock()
		q.removeFinished(finished)
	}
}

// pollShort polls the calls in flight if w is incomplete and the first of them is short. It reports whether it has done
// so without an error. A longer call is left to runNext, which records its time. The caller holds g.mu.
func (g *Group) pollShort(w *Work) bool {
	f := &g.inFlight
	if f.accepted == 0 || w.op.Complete() || !f.at(0).bound.compiled.Job.Method.Short {
		return false
	}
	return g.conns.Runner.Poll(f.at(0).ctx)
}

// Poll implements [progress.Scheduler].
func (q *queue) Poll(bool) (needsDriver bool) {
	g := q.g
	switch {
	case q.head == nil:
		q.HaveDriver()
		return false
	case q.head.collective.origin != fromStart || g.health.Err() != nil:
		return true
	case !g.mu.TryLock(): // its holder releases it soon, or hands the queue off before it blocks
		return false
	}
	defer g.mu.Unlock()

	g.inFlight.claim(q)
	finished, ok := g.pollInFlight()
	if finished > 0 {
		q.removeFinished(finished)
	}
	return !ok
}

// pollInFlight advances the calls in flight for a caller that waits for something else, and returns the number of those
// that have completed. ok is false if the first one needs a goroutine that may block. The caller holds g.mu, and the
// queue's lock, which is released meanwhile.
func (g *Group) pollInFlight() (finished int, ok bool) {
	g.queue.Unlock()
	defer g.queue.Lock()

	if err := g.offerClaimed(); err != nil {
		g.conns.Runner.Abort(err)
	}
	if !g.conns.Runner.Poll(context.Background()) {
		return 0, false
	}

	g.log.SetOnWorker(true) // the calls have not held up the program
	defer g.log.SetOnWorker(false)
	return g.finishDone(), true
}

// pollUntilComplete advances all started work for a limited time, and reports whether w has completed. It is for a caller
// that cannot run w itself.
func (g *Group) pollUntilComplete(w *Work) bool {
	if !g.progress.AnyUnattended() {
		return false
	}

	spinner := progress.NewSpinner(g.conns.Host)
	wait := g.progress.NewWait(&spinner)
	defer wait.End()
	for !w.op.Complete() {
		if !wait.Spin() {
			return false
		}
	}
	return true
}
