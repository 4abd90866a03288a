package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
)

// The functions in this file advance started collectives on a goroutine that must not block in them: one that is in
// Start, or is waiting for something else. Package progress has the rules.

// sendStarted offers the collective that has just been queued to the runner, and sends what it can. The caller holds the
// queue's lock, and no collective is running.
func (g *Group) sendStarted() {
	// A long collective is left for Wait, where it runs faster than among the calls in flight.
	q := &g.queue
	if r := q.tail.collective.request; max(r.Dst.Len(), r.Src.Len()) > maxSentAtStart || g.conns.Runner == nil || !g.mu.TryLock() {
		return
	}
	defer g.mu.Unlock()

	before := g.inFlight.accepted
	if g.offerStarted() && g.inFlight.accepted > before && !g.conns.Runner.Send(context.Background()) {
		q.startWorker() // which reports the error
	}
}

// maxSentAtStart is the size in bytes of the largest buffer of a collective that begins in Start.
const maxSentAtStart = 32 << 10

// offerStarted offers the queued collectives to the runner, and reports whether the group is healthy. The caller holds g.mu
// and the queue's lock.
func (g *Group) offerStarted() bool {
	if g.health.Err() != nil {
		return false
	}

	g.inFlight.claim(&g.queue)
	g.queue.hasRoomInFlight = false // nothing is running that enqueue could interrupt
	err := g.offerClaimed(g.log.Begun() + 1)
	if err != nil {
		g.conns.Runner.Abort(err)
	}
	return err == nil
}

// pollStarted advances the queued collectives, and completes those that are done. It reports false if the first one needs a
// goroutine that may block. The caller holds the queue's lock, which may be released meanwhile.
func (g *Group) pollStarted() bool {
	q := &g.queue
	if q.head.collective.origin != fromStart || g.conns.Runner == nil || !g.mu.TryLock() {
		return false
	}

	ok := g.offerStarted() && g.conns.Runner.Poll(context.Background())
	if !ok || !g.conns.Runner.NextIsReady() {
		g.mu.Unlock()
		return ok
	}

	g.inFlight.polled = true
	head := q.head
	q.Unlock()
	defer q.Lock()
	g.runNext(head, nil) // releases g.mu
	return true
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
