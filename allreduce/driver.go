package allreduce

import (
	"cmp"
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/observe"
)

// The functions in this file decide which goroutine drives a queue, and let the others wait for their collectives.

// isIdle reports whether no collective is queued or running. The caller holds the lock.
func (q *queue) isIdle() bool { return !q.driving && q.slots.len == 0 }

// drive makes the caller the driver, as soon as there is no other.
func (q *queue) drive() {
	q.Lock()
	defer q.Unlock()
	q.awaitTurn()
	q.beginDriving()
}

// stopDriving undoes drive, or ends a call that Group.block has run without a slot.
func (q *queue) stopDriving() {
	q.Lock()
	q.direct = callUsage{}
	q.endDriving()
	q.Unlock()
}

// lockUnlessDriven takes the lock if there is no driver, and reports whether it has. No collective is running meanwhile.
func (q *queue) lockUnlessDriven() bool {
	q.Lock()
	if q.driving {
		q.Unlock()
		return false
	}
	return true
}

// awaitTurn waits until there is no driver. The caller holds the lock, which is released meanwhile.
func (q *queue) awaitTurn() {
	q.inLine++
	for q.driving {
		q.idle.Wait()
	}
	q.inLine--
}

func (q *queue) beginDriving() {
	q.driving = true
	q.HaveDriver()
}

func (q *queue) endDriving() {
	q.driving = false
	if q.inLine > 0 {
		q.idle.Broadcast()
	}
	q.ensureDriver()
}

// ensureDriver tells progress.Set if collectives are queued and no goroutine is running them, so that the Set eventually starts
// the worker. The caller holds the lock.
func (q *queue) ensureDriver() {
	if q.slots.len > 0 && !q.driving && !q.workerActive {
		q.NeedDriver()
	}
}

// startWorker starts the worker if there is work and it is not active. The caller holds the lock.
func (q *queue) startWorker() {
	if q.slots.len > 0 && !q.workerActive {
		q.workerActive = true
		q.HaveDriver()
		q.tasks.Add(1)
		go q.drainFunc()
	}
}

// drain is the worker goroutine. It runs queued collectives until there are none.
func (q *queue) drain() {
	defer q.tasks.Done()
	q.g.progress.BeginBackground()
	defer q.g.progress.EndBackground()

	q.Lock()
	defer q.Unlock()
	for q.awaitTurn(); q.slots.len > 0; q.awaitTurn() {
		q.runFirst(true)
	}
	q.workerActive = false
}

// DriveInBackground implements [progress.Scheduler].
func (q *queue) DriveInBackground() { q.startWorker() }

// TakeCallerProgress implements [progress.Scheduler].
func (q *queue) TakeCallerProgress() bool {
	advanced := q.advanced
	q.advanced = false
	return advanced
}

// runFirst drives the queue until its first collective has completed, and also completes the following ones that are ready. The
// caller holds the lock, which is released meanwhile, and has found no other driver.
func (q *queue) runFirst(onWorker bool) {
	g := q.g
	q.beginDriving()
	q.drivesFirst = true
	q.beginOverlapping()
	g.wait.reset(onWorker, q.slots.len > 1)
	g.log.SetOnWorker(onWorker)

	var err error
	returned := false
	defer func() {
		q.Lock()
		q.drivesFirst = false
		q.takesMore = false
		if !returned { // a user-defined operator is ending this goroutine, as with runtime.Goexit
			err = cmp.Or(g.health.Err(), errOperatorExited)
			q.workerActive = q.workerActive && !onWorker
		}

		q.pop(err)
		q.finishReady(false)

		// After a long wait, the caller may return to the program and leave the following calls unattended. Compared with
		// that wait, starting the worker costs little.
		if g.wait.long || !returned {
			q.startWorker()
		}
		g.wait.reset(false, false)
		g.log.SetOnWorker(false)
		q.endDriving()
	}()

	s := q.slots.at(0)
	hasBegun := q.begun > 0
	q.Unlock()
	err = g.runSlot(s, hasBegun)
	returned = true
}

// beginOverlapping begins the first call and those behind it, but only if another call may overlap with the first: either one is
// queued already, or the first was started and crosses the network, so that more may arrive while it runs. Within a host, it
// would complete before the next one arrives.
//
// A single blocking collective may be in the queue only because the worker was still driving. It must run as it would in an idle
// group, or timing would decide which buffers stay bound.
func (q *queue) beginOverlapping() {
	expectsMore := q.hasRemoteRanks && !q.slots.at(0).origin.isBlocking
	if !expectsMore && q.slots.len == 1 {
		return
	}

	q.beginWaiting()
	q.takesMore = q.begun == q.slots.len
	if q.begun > 0 && q.slots.at(0).isScript && q.g.health.Err() == nil {
		q.sendScripts()
	}
}

// beginMore begins the collectives that have been queued since the running one began. The runner calls it on the driver.
func (q *queue) beginMore() {
	q.Lock()
	defer q.Unlock()

	if isAlone := q.begun == 0; !isAlone {
		q.beginWaiting()
		q.takesMore = q.begun == q.slots.len
	}
}

// runQueued runs the blocking call r behind the collectives that are queued or running, and waits for it.
func (q *queue) runQueued(ctx context.Context, r *Request) error {
	g := q.g
	g.announceQueued()
	from := origin{wasInTime: ctx.Err() == nil, isBlocking: true}
	q.Lock()
	w := q.enqueue(ctx, r, from)
	q.Unlock()

	if completed := q.await(ctx, w); !completed {
		q.Lock()
		if w.slot != nil {
			w.slot.op.Expire()
		}
		q.Unlock()

		// If w is running, return only after it has released the caller's buffers.
		q.await(context.Background(), w)
	}

	g.announceWait()
	return w.collect()
}

// await reports whether w completed before ctx was done. Where possible it runs the queue on the calling goroutine, because
// waking another one takes longer than a small collective.
func (q *queue) await(ctx context.Context, w *Work) bool {
	if q.tryRun(w, ctx.Done()) {
		return true
	}

	wait := q.g.log.CollectiveWait()
	wait.Enter(observe.Now())
	defer func() { wait.Leave(observe.Now()) }()
	return q.pollUntilComplete(w) || q.sleep(ctx, w)
}

// tryRun runs the collectives up to w for as long as it may, and reports whether w has completed.
//
// The caller must be able to return when done is closed, but a running collective stops only for its own context. Unless done
// is nil, the caller may therefore drive only a collective whose context has that channel too.
func (q *queue) tryRun(w *Work, done <-chan struct{}) bool {
	q.Lock()
	defer q.Unlock()

	if s := w.slot; s != nil && s.origin.isBlocking && done != nil {
		s.origin.done = done
	}

	// Leave a job to runFirst, which records its time.
	if w.slot != nil && !q.driving && q.slots.at(0).isScript {
		q.finishReady(true)
	}

	for w.slot != nil && !q.driving {
		if done != nil && done != q.slots.at(0).origin.done {
			break
		}
		q.runFirst(false)
	}
	return w.slot == nil
}

// pollUntilComplete advances all started work for a limited time, and reports whether w has completed.
func (q *queue) pollUntilComplete(w *Work) bool {
	g := q.g
	if !g.progress.AnyUnattended() {
		return false
	}

	spinner := progress.NewSpinner(g.conns.Host)
	wait := g.progress.NewWait(&spinner)
	defer wait.End()
	for !w.complete.Load() {
		if !wait.Spin() {
			return false
		}
	}
	return true
}

// sleep leaves w to the worker, and reports whether it completed before ctx was done.
func (q *queue) sleep(ctx context.Context, w *Work) bool {
	completed := q.leaveToWorker(w)
	q.g.progress.BeginWait()
	defer q.g.progress.EndWait()

	for !w.complete.Load() && ctx.Err() == nil {
		select {
		case <-completed:
		case <-ctx.Done():
		}
	}

	q.Lock()
	defer q.Unlock()
	if s := w.slot; s != nil {
		s.op.GaveUp = observe.Now()
		q.g.health.SetGaveUp(s.op.GaveUp)
	}
	return w.slot == nil
}

// leaveToWorker starts the worker, and returns a channel that is closed when w has completed.
func (q *queue) leaveToWorker(w *Work) (completed <-chan struct{}) {
	q.Lock()
	defer q.Unlock()
	q.startWorker()

	s := w.slot
	if s == nil {
		return closedChannel
	}
	if s.completed == nil {
		s.completed = make(chan struct{})
	}
	return s.completed
}

// closedChannel stands for the channels of a collective that has completed.
var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// done implements Work.Done. Its caller will not run the queue, so the worker has to.
func (q *queue) done(w *Work) <-chan struct{} {
	q.Lock()
	defer q.Unlock()
	q.startWorker()

	s := w.slot
	if s == nil {
		return closedChannel
	}
	s.watch.Request(q.g.log.CollectiveWait(), observe.Now())
	return s.op.Done()
}

// isExpiring reports whether w has completed, or is past the deadline of its context.
func (q *queue) isExpiring(w *Work) bool {
	q.Lock()
	if w.slot == nil {
		q.Unlock()
		return true
	}
	ctx := w.slot.op.Context()
	q.Unlock()

	return progress.IsPastDeadline(ctx) || w.complete.Load()
}
