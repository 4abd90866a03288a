package allreduce

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

// A queue holds the collectives of a group that have to wait for their turn, in order. Whoever holds Group.mu
// may run the first of them. That is preferably a caller that is waiting for a collective anyway. Otherwise it
// is the worker, a goroutine that is started on demand and exits when the queue is empty.
//
//	enqueue           runNext            remove
//	------> queued -----------> running -------> complete
//	           |                                    ^
//	           +------------- failQueued -----------+
//
// The collectives that follow the first one may make progress with it; see inFlight. A small collective usually
// begins and completes without runNext; see poll.go.
//
// A goroutine that needs both locks takes Group.mu first, and then the queue's own lock, which is in the
// Tracker.
type queue struct {
	g         *Group
	drain     func()         // Group.drainQueue, stored so that starting it does not allocate
	unclaimed atomic.Int32   // number of collectives that are not in Group.inFlight; changed under the lock
	tasks     sync.WaitGroup // the worker, and the goroutines that abort the group for an expired context

	hasRemoteRanks bool // constant; see pipeline.Runner.HasRemoteRanks

	// The Tracker's lock guards the following fields.
	progress.Tracker
	head, tail      *Work
	spare           []*Request // for the copies of queued requests, so that a Work does not have to hold one
	running         bool       // head is running
	claimed         int        // number of collectives, from head on, that are in Group.inFlight
	hasRoomInFlight bool       // the next collective could overlap with the running one
	advanced        bool       // a collective has completed since the latest call of TakeCallerProgress
	workerActive    bool
	closed          bool
}

// A queuedCollective is the queue's part of a Work.
type queuedCollective struct {
	g       *Group
	request *Request // until completion; nil after Group.launch
	next    *Work
	watch   record.Watch // of Work.Done

	// firstAwaited is the sequence number of the earliest collective that was incomplete at the call. The start of that
	// collective stands in for the time of the call, because reading the clock would slow down small collectives.
	firstAwaited uint64

	beganInTime bool // its context was not done at the call
	origin      origin
}

// An origin is the kind of call that has queued a collective.
type origin uint8

const (
	fromStart origin = iota
	fromBlockingCall
)

// largeRequest is the buffer size in bytes from which enqueue starts the worker at once. A smaller collective
// is first left for the caller to run in Wait, and goes to the worker only when progress.Set hands it
// off. For a large collective, waking the worker is a negligible cost, even if Wait follows at once.
const largeRequest = 16 << 20

// maxSpareRequests limits queue.spare.
const maxSpareRequests = 256

// enqueue begins w as a run of r, behind the other collectives of g.
func (g *Group) enqueue(ctx context.Context, w *Work, r *Request, from origin) {
	if g.hooks != nil {
		g.hooks.Queued()
	}

	resources := r.resources()
	beganInTime := ctx.Err() == nil
	var ctxDone <-chan struct{} // a blocking call watches its context itself
	if from == fromStart {
		ctxDone = ctx.Done()
	}

	q := &g.queue
	q.Lock()
	defer q.Unlock()

	w.collective = queuedCollective{
		g:            g,
		request:      q.retain(r),
		firstAwaited: g.log.Completed() + 1,
		beganInTime:  beganInTime,
		origin:       from,
	}
	q.Begin(ctx, &w.op, &w.collective, resources)
	q.insertAfter(q.tail, w)
	q.unclaimed.Add(1)
	switch {
	case q.closed:
		q.remove(w, g.health.Err())
	case max(r.Dst.Len(), r.Src.Len()) >= largeRequest:
		q.startWorker()
	default:
		q.ensureDriver()
	}
	q.WatchContext(&w.op, ctxDone)

	// Make the running collective pick this one up; see offerQueued.
	if q.hasRoomInFlight && q.hasRemoteRanks {
		q.hasRoomInFlight = false
		g.conns.Runner.Queued()
	}
}

// retain returns a copy of r, which may be on the caller's stack. The caller holds the lock.
func (q *queue) retain(r *Request) *Request {
	if r.isPrepared() {
		return &r.persistent.request // unlike returning r, this does not move the callers' requests to the heap
	}

	var request *Request
	if last := len(q.spare) - 1; last >= 0 {
		request = q.spare[last]
		q.spare = q.spare[:last]
	} else {
		request = new(Request)
	}
	*request = *r
	return request
}

// Expire implements [progress.Owner]. It is called when the context of a queued collective has ended with err.
// It aborts the group instead of dropping the collective, because the other ranks would wait for it forever.
func (c *queuedCollective) Expire(err error) {
	g := c.g
	q := &g.queue
	isRunning := q.running && c == &q.head.collective // and then it watches the context itself
	if isRunning || q.closed {
		return
	}

	// Publishing waits for the store, and must outlast the context that has just ended.
	if c.beganInTime && errors.Is(err, context.DeadlineExceeded) {
		first := c.firstAwaited // c is cleared when the collective completes
		q.tasks.Go(func() { q.failQueued(g.health.Expire(first)) })
	} else {
		q.tasks.Go(func() { q.failQueued(g.health.Fail(context.Background(), err)) })
	}
}

// firstAwaited returns queuedCollective.firstAwaited for the running collective, or its own sequence number if it was
// never queued. The caller holds g.mu.
func (g *Group) firstAwaited() uint64 {
	q := &g.queue
	q.Lock()
	defer q.Unlock()

	if q.running {
		return q.head.collective.firstAwaited
	}
	return g.log.Running()
}

// doQueued runs r behind the collectives that are queued or running, and waits for it.
func (g *Group) doQueued(ctx context.Context, r *Request) error {
	w := &Work{g: g}
	g.enqueue(ctx, w, r, fromBlockingCall)
	if completed := g.awaitCollective(ctx, w); !completed {
		g.queue.Lock()
		w.op.Expire()
		g.queue.Unlock()

		// If w is running, return only after it has released the caller's buffers.
		g.awaitCollective(context.Background(), w)
	}

	g.announceWait()
	return w.op.Collect()
}

// awaitCollective reports whether w completed before ctx was done. Where possible it runs the queue on
// the calling goroutine, because waking another one takes longer than a small collective.
func (g *Group) awaitCollective(ctx context.Context, w *Work) bool {
	if !w.op.Complete() {
		g.tryComplete(w)
	}
	if w.op.Complete() {
		return true
	}

	ctxDone := ctx.Done()
	for !w.op.Complete() && g.mu.TryLock() {
		if ran := g.runNext(w, ctxDone); !ran { // releases g.mu
			break
		}
	}
	if w.op.Complete() {
		return true
	}

	wait := g.log.CollectiveWait()
	wait.Enter(observe.Now())
	defer func() { wait.Leave(observe.Now()) }()

	if g.pollUntilComplete(w) {
		return true
	}

	q := &g.queue
	q.Lock()
	defer q.Unlock()

	q.startWorker()
	g.progress.BeginWait()
	defer g.progress.EndWait()

	for !w.op.Complete() && ctx.Err() == nil {
		w.op.Sleep(ctxDone)
	}

	completed := w.op.Complete()
	if !completed {
		w.op.GaveUp = observe.Now()
		g.health.SetGaveUp(w.op.GaveUp)
	}
	return completed
}

// drainQueue is the worker goroutine. It runs queued collectives until there are none.
func (g *Group) drainQueue() {
	defer g.queue.tasks.Done()
	g.progress.BeginBackground()
	defer g.progress.EndBackground()

	for {
		g.mu.Lock()
		if ran := g.runNext(nil, nil); !ran {
			return
		}
	}
}

// runNext runs the first queued collective and reports whether it did. The caller holds g.mu, which
// runNext releases. awaited and ctxDone are as for next; the worker passes nil for both.
func (g *Group) runNext(awaited *Work, ctxDone <-chan struct{}) (ran bool) {
	q := &g.queue
	q.Lock()
	defer q.Unlock()
	defer g.mu.Unlock() // first, so that a caller that sees the completion finds the group idle

	w := q.next(awaited, ctxDone)
	if w == nil {
		if awaited == nil {
			q.workerActive = false
		}
		return false
	}

	q.HaveDriver()
	g.wait.reset(awaited == nil, q.head != q.tail)
	g.log.SetOnWorker(awaited == nil)
	returned := false
	defer func() {
		g.wait.reset(false, false)
		g.log.SetOnWorker(false)
		if !returned {
			g.abandonHead(awaited == nil)
		}
	}()
	completed, err := g.dispatchHead()
	returned = true

	q.advanced = true
	for range completed - 1 {
		q.remove(q.head, nil)
	}
	q.remove(q.head, err)

	// This collective had to wait long, and others are queued behind it. The caller may now return to the program
	// and leave them unattended, so start the worker. Compared with the wait, that costs little.
	if g.wait.long {
		q.startWorker()
	}
	q.ensureDriver()
	return true
}

// abandonHead is called when a user-defined operator is ending the goroutine that runs the first queued
// collective, as with runtime.Goexit. It fails that collective, and starts a new worker for the others. The
// caller holds the queue's lock.
func (g *Group) abandonHead(onWorker bool) {
	q := &g.queue
	q.remove(q.head, cmp.Or(g.health.Err(), errOperatorExited))
	if onWorker {
		q.workerActive = false
	}
	q.startWorker()
}

// dispatchHead runs the first queued collective, and possibly more of those in flight. It returns their number and the
// error of the last. The caller holds g.mu, and the queue's lock, which is released meanwhile.
func (g *Group) dispatchHead() (completed int, err error) {
	q := &g.queue
	ctx := q.head.op.Context()
	request := q.head.collective.request

	// Use inFlight only if another collective may overlap with this one: either one is queued already, or this one
	// was started with Start and crosses the network, so that more may arrive while it runs. Within a host, it
	// would complete before the next one arrives.
	//
	// A single blocking collective may be in the queue only because the worker still held g.mu. It must run as it
	// would in an idle group, or timing would decide which buffers stay bound.
	expectsMore := q.hasRemoteRanks && q.head.collective.origin == fromStart
	if expectsMore || q.head != q.tail {
		q.hasRoomInFlight = g.inFlight.claim(q)
	}

	q.running = true
	q.Unlock()
	defer func() { // also in a panic, which the caller's deferred Unlock would turn into a fatal error
		q.Lock()
		q.running = false
		q.hasRoomInFlight = false
	}()

	if g.inFlight.len > 0 {
		return g.runInFlight()
	}
	return 1, g.dispatch(ctx, request)
}

// next returns the first queued collective if the calling goroutine may run it, and otherwise nil. awaited is
// the work that the goroutine is waiting for, and ctxDone is the Done channel of the context of that wait. Once
// awaited has completed, the goroutine runs nothing more.
//
// The goroutine must be able to return when ctxDone is closed, but a running collective stops only for its own
// context. Unless ctxDone is nil, the goroutine may therefore run only a collective whose context has the same
// Done channel. The caller holds the lock.
func (q *queue) next(awaited *Work, ctxDone <-chan struct{}) *Work {
	w := q.head
	if w == nil {
		return nil
	}
	if awaited != nil && awaited.op.Complete() {
		return nil
	}
	if ctxDone == nil {
		return w
	}

	ctx := w.op.Context()
	q.Unlock() // a Context is the caller's code
	sameContext := ctx.Done() == ctxDone
	q.Lock()

	if !sameContext || w != q.head {
		return nil
	}
	return w
}

// done implements Work.Done. Its caller will not run the queue, so the worker has to.
func (q *queue) done(w *Work) <-chan struct{} {
	q.Lock()
	defer q.Unlock()
	q.startWorker()

	if !w.op.Complete() {
		c := &w.collective
		c.watch.Request(c.g.log.CollectiveWait(), observe.Now())
	}
	return w.op.Done()
}

// startWorker starts the worker if there is work and it is not active. The caller holds the lock.
func (q *queue) startWorker() {
	if q.head != nil && !q.workerActive {
		q.workerActive = true
		q.HaveDriver()
		q.tasks.Add(1)
		go q.drain()
	}
}

// ensureDriver tells progress.Set if collectives are queued and no goroutine is running them, so that
// the Set eventually starts the worker. While a collective is running, it does nothing, because runNext calls
// ensureDriver again afterward. The caller holds the lock.
func (q *queue) ensureDriver() {
	if q.head != nil && !q.running && !q.workerActive {
		q.NeedDriver()
	}
}

// DriveInBackground implements [progress.Scheduler].
func (q *queue) DriveInBackground() { q.startWorker() }

// TakeCallerProgress implements [progress.Scheduler].
func (q *queue) TakeCallerProgress() bool {
	advanced := q.advanced
	q.advanced = false
	return advanced
}

// linkAfter returns the pointer to the collective that follows w, or to the first one if w is nil. The caller holds the lock.
func (q *queue) linkAfter(w *Work) **Work {
	if w == nil {
		return &q.head
	}
	return &w.collective.next
}

// insertAfter links w behind previous, or in the first place if that is nil. The caller holds the lock.
func (q *queue) insertAfter(previous, w *Work) {
	link := q.linkAfter(previous)
	w.collective.next = *link
	*link = w
	if q.tail == previous {
		q.tail = w
	}
}

// removeFinished completes the first n collectives, which have succeeded without a driver. The caller holds the lock.
func (q *queue) removeFinished(n int) {
	q.advanced = true
	for range n {
		q.remove(q.head, nil)
	}
	if q.head == nil {
		q.HaveDriver()
	}
}

// isBusy reports whether any collective is queued or running.
func (q *queue) isBusy() bool {
	q.Lock()
	defer q.Unlock()
	return q.head != nil
}

// remove unlinks w and completes it with err. The caller holds the lock.
func (q *queue) remove(w *Work, err error) {
	var previous *Work
	link := &q.head
	for *link != w {
		previous = *link
		link = &previous.collective.next
	}
	*link = w.collective.next
	if q.tail == w {
		q.tail = previous
	}
	if previous == nil && q.claimed > 0 { // the claimed ones come first, and complete in order
		q.claimed--
	} else {
		q.unclaimed.Add(-1)
	}
	if w.op.GaveUp != 0 {
		w.collective.g.health.SetGaveUp(q.latestGaveUp())
	}

	if request := w.collective.request; request != nil && !request.isPrepared() && len(q.spare) < maxSpareRequests {
		*request = Request{}
		q.spare = append(q.spare, request)
	}
	if watch := &w.collective.watch; watch.Begun() {
		watch.End(observe.Now())
	}
	w.collective = queuedCollective{}
	w.op.Finish(err)
}

// latestGaveUp returns the latest Operation.GaveUp of the queued collectives, or 0. The caller holds the lock.
func (q *queue) latestGaveUp() (latest observe.Time) {
	for w := q.head; w != nil; w = w.collective.next {
		latest = max(latest, w.op.GaveUp)
	}
	return latest
}

// failQueued completes the collectives that have not begun to run with err, the error of the aborted
// group. They need not wait for the running one, which may be stuck in a user-defined operator.
func (q *queue) failQueued(err error) {
	q.Lock()
	defer q.Unlock()

	inUse := q.claimed
	if q.running {
		inUse = max(inUse, 1)
	}
	w := q.head
	for range inUse {
		w = w.collective.next
	}

	for w != nil {
		next := w.collective.next
		q.remove(w, err)
		w = next
	}
	if q.claimed > 0 {
		q.startWorker() // which fails them
	}
}

// close rejects new collectives and waits for the worker, which fails the remaining ones.
func (q *queue) close() {
	q.Lock()
	q.closed = true
	q.Stop()
	q.startWorker()
	q.Unlock()

	q.tasks.Wait()
}
