package allreduce

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
)

// Work is the handle of a started request. It is safe for concurrent use.
type Work struct {
	transfer *p2p.Transfer // of a point-to-point request, which uses no other field

	g        *Group
	ctx      context.Context
	request  *Request // until completion
	hold     *buffers.Hold
	err      error // valid once complete is set
	complete atomic.Bool
	waited   atomic.Bool // Wait has returned err

	// Guarded by queue.mu. The channels are created on demand.
	next   *Work
	done   chan struct{} // closed on completion
	wakeup chan struct{} // holds a token after completion; unlike done, it can be reused
}

// Start validates r, queues it and returns immediately. The collectives of a group run one at a time,
// in the order of the calls, on a background goroutine or in [Work.Wait]. ctx applies to the operation
// itself, as in [Group.Do]. The caller must not access the buffers until the work has completed.
//
// The algorithm is selected when r runs, so [ErrNotSupported] is returned by [Work.Wait].
func (g *Group) Start(ctx context.Context, r Request) (*Work, error) {
	if r.isP2P() {
		return g.startP2P(ctx, &r)
	}
	if err := g.announce(testhook.Collective); err != nil {
		return nil, err
	}
	if err := g.validateRequest(&r); err != nil {
		return nil, err
	}
	return g.enqueue(ctx, &r), nil
}

// Wait waits for the operation to complete and returns its error. If ctx is done first, Wait returns
// the context's cause and the operation continues. Wait may be called more than once.
//
// Wait may run the collective, and those queued before it, on the calling goroutine.
func (w *Work) Wait(ctx context.Context) error {
	if w.transfer != nil {
		return w.transfer.Wait(ctx)
	}
	w.g.announceWait()
	if !w.complete.Load() && w.g.inOperator() {
		return errInOperator
	}
	if !w.await(ctx) {
		return context.Cause(ctx)
	}
	err := w.err
	w.waited.Store(true)
	return err
}

// await reports whether w completed before ctx was done. Where possible it runs the queue on the calling
// goroutine, because waking another one takes longer than a small collective.
func (w *Work) await(ctx context.Context) bool {
	g, q, ctxDone := w.g, &w.g.queue, ctx.Done()
	for !w.complete.Load() && g.mu.TryLock() {
		if !g.runNext(w, ctxDone) {
			break
		}
	}
	if w.complete.Load() {
		return true
	}
	q.mu.Lock()
	if w.wakeup == nil {
		w.wakeup = make(chan struct{}, 1)
	}
	q.startWorker()
	q.mu.Unlock()
	for !w.complete.Load() {
		select {
		case <-w.wakeup: // possibly a token from the previous run of a persistent request
		case <-ctxDone:
			return w.complete.Load()
		}
	}
	w.wake() // the next waiter
	return true
}

func (w *Work) wake() {
	select {
	case w.wakeup <- struct{}{}:
	default:
	}
}

// Done returns a channel that is closed when the operation has completed.
func (w *Work) Done() <-chan struct{} {
	if w.transfer != nil {
		return w.transfer.Done()
	}
	w.g.announceWait()
	q := &w.g.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if w.done == nil {
		w.done = make(chan struct{})
		if w.complete.Load() {
			close(w.done)
		}
		q.startWorker()
	}
	return w.done
}

// finish completes w. The caller holds queue.mu.
func (w *Work) finish(err error) {
	heap.Release(w.hold)
	if w.request.persistent == nil {
		*w.request = Request{}
		requestPool.Put(w.request)
		w.request = nil
	}
	w.err = err
	w.complete.Store(true)
	if w.done != nil {
		close(w.done)
	}
	w.wake()
}

// requestPool holds the copies of queued requests, which are three times the size of a Work.
var requestPool = sync.Pool{New: func() any { return new(Request) }}

// newWork returns the handle for a run of r. The caller holds queue.mu.
func (g *Group) newWork(r *Request) *Work {
	p := r.persistent
	switch {
	case p == nil:
		w := &Work{g: g, request: requestPool.Get().(*Request), hold: r.hold(nil)}
		*w.request = *r
		return w
	case p.work != nil && p.work.waited.Swap(false):
		p.work.done = nil
		p.work.complete.Store(false)
	default:
		p.work = &Work{g: g, request: &p.request}
	}
	return p.work
}

// The worker goroutine starts at once for a request with buffers of at least largeRequest bytes. For a
// smaller one it starts after workerDelay, unless Wait is running the queue.
const (
	largeRequest = 128 << 10
	workerDelay  = 200 * time.Microsecond
)

// enqueue appends a copy of r to the queue.
func (g *Group) enqueue(ctx context.Context, r *Request) *Work {
	if g.hooks != nil {
		g.hooks.Queued()
	}
	q := &g.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	w := g.newWork(r)
	w.ctx = ctx
	if q.closed {
		w.finish(g.health.Err())
		return w
	}
	if q.head == nil {
		q.head = w
		q.busy.Store(true)
	} else {
		q.tail.next = w
	}
	q.tail = w
	if max(r.Dst.Len(), r.Src.Len()) >= largeRequest {
		q.startWorker()
	} else {
		q.setTimer()
	}
	return w
}

// runNext runs the oldest queued work and reports whether it did. The caller holds g.mu, which runNext
// releases. It runs nothing once awaited has completed. If ctxDone is not nil, it runs only work whose
// context has that channel, so that the caller can return when it is closed. The worker passes nil for both.
func (g *Group) runNext(awaited *Work, ctxDone <-chan struct{}) bool {
	q := &g.queue
	q.mu.Lock()
	w := q.head
	run := w != nil && (awaited == nil || !awaited.complete.Load())
	if run && ctxDone != nil {
		ctx := w.ctx
		q.mu.Unlock() // a Context is the caller's code
		run = ctx.Done() == ctxDone
		q.mu.Lock()
		run = run && w == q.head
	}
	if run {
		q.running = true
		q.mu.Unlock()
		err := g.dispatch(w.ctx, w.request)
		q.mu.Lock()
		q.running, q.advanced = false, true
		q.remove(w, err)
	} else if awaited == nil {
		q.workerActive = false
	}
	g.mu.Unlock()
	q.mu.Unlock()
	return run
}

// drainQueue is the worker goroutine. It runs queued work until there is none.
func (g *Group) drainQueue() {
	defer g.queue.worker.Done()
	for {
		g.mu.Lock()
		if !g.runNext(nil, nil) {
			return
		}
	}
}

// queue holds the work that has not completed, in order.
type queue struct {
	drain  func()      // Group.drainQueue, stored so that starting it does not allocate
	busy   atomic.Bool // head is not nil
	worker sync.WaitGroup

	mu           sync.Mutex
	head, tail   *Work
	running      bool // head is running
	workerActive bool
	timer        *time.Timer
	timerSet     bool
	advanced     bool // work has completed since the timer was set
	closed       bool
}

// startWorker starts the worker if there is work and it is not active. The caller holds q.mu.
func (q *queue) startWorker() {
	if q.head != nil && !q.workerActive {
		q.workerActive = true
		q.worker.Add(1)
		go q.drain()
	}
}

// onTimer starts the worker, unless callers of Wait are running the queue.
func (q *queue) onTimer() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.timerSet = false
	switch {
	case q.head == nil || q.running && q.head.next == nil:
	case q.advanced:
		q.setTimer()
	default:
		q.startWorker()
	}
}

// setTimer schedules onTimer, unless that is unnecessary. The caller holds q.mu.
func (q *queue) setTimer() {
	if q.timerSet || q.workerActive {
		return
	}
	q.timerSet, q.advanced = true, false
	if q.timer == nil {
		q.timer = time.AfterFunc(workerDelay, q.onTimer)
	} else {
		q.timer.Reset(workerDelay)
	}
}

// remove unlinks w and completes it with err. The caller holds q.mu.
func (q *queue) remove(w *Work, err error) {
	var previous *Work
	link := &q.head
	for *link != w {
		previous, link = *link, &(*link).next
	}
	*link, w.next = w.next, nil
	if q.tail == w {
		q.tail = previous
	}
	if q.head == nil {
		q.busy.Store(false)
	}
	w.finish(err)
}

// cancel completes w with err, unless it has begun to run.
func (q *queue) cancel(w *Work, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !w.complete.Load() && (w != q.head || !q.running) {
		q.remove(w, err)
	}
}

// contains reports whether a run of p is queued or running.
func (q *queue) contains(p *Persistent) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return p.work != nil && !p.work.complete.Load() // runs complete in order
}

// close rejects new work and waits for the worker, which fails the remaining work.
func (q *queue) close() {
	q.mu.Lock()
	q.closed = true
	if q.timer != nil {
		q.timer.Stop()
	}
	q.startWorker()
	q.mu.Unlock()
	q.worker.Wait()
}
