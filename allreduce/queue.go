package allreduce

import (
	"context"
	"errors"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
)

// A queue orders the collectives of a group. A started collective lives in one slot of it, from Start until it completes:
//
//	oldest | has sent | has sent | waits for room | waits for its turn | ... | newest
//	        0                     sent             begun                      len
//
// The calls that have begun are in flight together, and complete in order. The others wait because they depend on an
// earlier call's buffers, cannot overlap with other calls, or came while the group was busy.
//
// The queue has one lock, which is in the Tracker. Whatever need not wait for another rank runs under that lock, on any goroutine
// (inflight.go). That includes planning and the calls of an observer, but no user-defined operator. A small call needs nothing
// else: Start sends its messages, and Wait receives those of the peers.
//
// A goroutine that may block becomes the driver instead, and releases the lock (driver.go). Until it stops driving, only it
// uses the transports and the calls that have begun. The driver is a caller of a blocking collective or of Wait, or else the
// worker, a goroutine that is started on demand and exits when the queue is empty.
type queue struct {
	// These fields are constant.
	g              *Group
	hasRemoteRanks bool   // see pipeline.Runner.HasRemoteRanks
	drainFunc      func() // drain, stored so that starting it does not allocate

	tasks sync.WaitGroup // the worker, and the goroutines that abort the group for an expired context

	// The Tracker's lock guards the following fields.
	progress.Tracker
	freshWorks []Work // not yet used

	slots slotRing
	sent  int // counts only scripts
	begun int
	span  addressRange // contains the buffers of the calls that have begun

	// bound holds the compiled calls of the slots that have begun and are not scripts, by slotRing.position.
	bound       [job.MaxInFlight]*boundCall
	hasBindings bool // some of them may still hold a binding; see forgetBindings

	driving     bool
	drivesFirst bool      // the driver runs the first slot
	direct      callUsage // of a blocking call that the driver runs without a slot
	takesMore   bool      // the next call could overlap with the one that the driver runs
	idle        sync.Cond // tells the goroutines in awaitTurn that driving is no longer set
	inLine      int       // number of those goroutines

	advanced     bool // a collective has completed since the latest call of TakeCallerProgress
	workerActive bool
	closed       bool
}

func (q *queue) init(g *Group) {
	q.g = g
	q.drainFunc = q.drain
	q.idle.L = &q.Tracker
	q.Init(&heap, g.progress, q)
	heap.AddUser(q)
}

// largeRequest is the buffer size in bytes from which a queued collective goes to the worker at once. A smaller one is first
// left for the caller to run in Wait, and goes to the worker only when progress.Set hands it off. For a large collective, waking
// the worker is a negligible cost, even if Wait follows at once.
const largeRequest = 16 << 20

// start adds the collective r, and begins it if it can. If it cannot, and r is invalid, start returns the error instead.
func (q *queue) start(ctx context.Context, r *Request) (*Work, error) {
	from := origin{done: ctx.Done(), wasInTime: ctx.Err() == nil}
	q.Lock()
	defer q.Unlock()

	s := q.slots.next()
	if from.wasInTime && q.launch(s, r) {
		return q.push(ctx, s, r, from), nil // after sending, so that the peers' messages are on their way meanwhile
	}

	if err := q.g.validateRequest(r); err != nil {
		return nil, err
	}
	return q.enqueue(ctx, r, from), nil
}

// enqueue adds r, which has to wait for its turn. The caller holds the lock.
func (q *queue) enqueue(ctx context.Context, r *Request, from origin) *Work {
	s := q.slots.next()
	s.keepRequest(r)
	s.usage.set(r.Collective, r.Dst, r.Src)
	w := q.push(ctx, s, r, from)

	switch {
	case q.closed:
		q.failWaiting(q.g.health.Err())
	case max(r.Dst.Len(), r.Src.Len()) >= largeRequest:
		q.startWorker()
	}

	// Make the running collective pick this one up; see beginMore.
	if q.takesMore && q.hasRemoteRanks {
		q.takesMore = false
		q.g.conns.Runner.Queued()
	}
	return w
}

// push makes s, the next slot, a run of r, and returns its handle. The caller holds the lock.
func (q *queue) push(ctx context.Context, s *slot, r *Request, from origin) *Work {
	w := q.newWork(r)
	w.slot = s
	if !from.isBlocking {
		w.beginOverlap(max(r.Dst.Len(), r.Src.Len()))
	}

	s.q = q
	s.work = w
	s.origin = from
	s.firstAwaited = q.g.log.Completed() + 1
	q.slots.len++

	q.Begin(ctx, &s.op, s, r.resources())
	q.WatchContext(&s.op, from.done) // a blocking call watches its context itself
	q.ensureDriver()
	return w
}

// worksPerBatch is the number of handles that a queue allocates at once. Allocating one would take a tenth of a small call.
const worksPerBatch = 32

// newWork returns the handle for a run of r. The caller holds the lock.
func (q *queue) newWork(r *Request) *Work {
	if w := r.persistent.takeSpare(); w != nil {
		return w
	}

	if len(q.freshWorks) == 0 {
		q.freshWorks = make([]Work, worksPerBatch)
	}
	w := &q.freshWorks[0]
	q.freshWorks = q.freshWorks[1:]
	w.g = q.g
	w.isPersistent = r.persistent != nil
	return w
}

// pop completes the first call with err. The caller holds the lock.
func (q *queue) pop(err error) {
	s := q.slots.at(0)
	q.slots.removeFirst()
	q.begun = max(q.begun-1, 0)
	q.sent = max(q.sent-1, 0)
	q.advanced = true
	q.complete(s, err)
}

// complete ends the run of s, which has left the queue, with err. The caller holds the lock.
func (q *queue) complete(s *slot, err error) {
	if s.op.GaveUp != 0 {
		q.g.health.SetGaveUp(q.latestGaveUp())
	}
	s.finish(err)
	if q.slots.len == 0 {
		q.HaveDriver()
	}
}

// latestGaveUp returns the latest Operation.GaveUp of the queued collectives, or 0. The caller holds the lock.
func (q *queue) latestGaveUp() (latest observe.Time) {
	for i := range q.slots.len {
		latest = max(latest, q.slots.at(i).op.GaveUp)
	}
	return latest
}

// expire is called when the context of s has ended with err. It aborts the group instead of dropping the collective, because
// the other ranks would wait for it forever. The caller holds the lock.
func (q *queue) expire(s *slot, err error) {
	isRunning := q.drivesFirst && s == q.slots.at(0) // and then it watches the context itself
	if isRunning || q.closed {
		return
	}

	isLate := s.origin.wasInTime && errors.Is(err, context.DeadlineExceeded)
	first := s.firstAwaited

	// Publishing waits for the store, and must outlast the context that has just ended.
	q.tasks.Go(func() {
		var cause error
		if isLate {
			cause = q.g.health.Expire(first)
		} else {
			cause = q.g.health.Fail(context.Background(), err)
		}

		q.Lock()
		defer q.Unlock()
		q.failWaiting(cause)
	})
}

// failWaiting completes the collectives that have not begun with err, the error of the aborted group. They need not wait for
// the running one, which may be stuck in a user-defined operator. The caller holds the lock.
func (q *queue) failWaiting(err error) {
	inUse := q.begun
	if q.drivesFirst {
		inUse = max(inUse, 1)
	}

	for _, s := range q.slots.truncate(inUse) {
		q.complete(s, err)
	}
	if q.begun > 0 {
		q.startWorker() // which fails them
	}
}

// firstAwaited returns slot.firstAwaited for the running collective, or its own sequence number if it has no slot. Only the
// driver calls it.
func (q *queue) firstAwaited() uint64 {
	q.Lock()
	defer q.Unlock()

	if q.drivesFirst {
		return q.slots.at(0).firstAwaited
	}
	return q.g.log.Running()
}

// Uses implements buffers.User.
func (q *queue) Uses(buf mem.Memory) (name string) {
	if user, found := q.userOf(rangeOf(buf)); found {
		return user.String()
	}
	return ""
}

// userOf returns a queued or running collective whose buffers overlap r, if there is one.
func (q *queue) userOf(r addressRange) (user Collective, found bool) {
	q.Lock()
	defer q.Unlock()

	for i := range q.slots.len {
		if usage := &q.slots.at(i).usage; usage.overlaps(r) {
			return usage.collective, true
		}
	}
	return q.direct.collective, q.direct.overlaps(r)
}

// isBusy reports whether any collective is queued or running.
func (q *queue) isBusy() bool {
	q.Lock()
	defer q.Unlock()
	return !q.isIdle()
}

// close rejects new collectives and waits for the worker, which fails the remaining ones.
func (q *queue) close() {
	q.Lock()
	q.closed = true
	q.Stop()
	q.startWorker()
	q.Unlock()

	q.tasks.Wait()
	heap.RemoveUser(q)
}
