package allreduce

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
)

// Work is the handle of a started request. It is safe for concurrent use.
type Work struct {
	transfer *p2p.Transfer // of a point-to-point request, which uses no other field

	g       *Group
	ctx     context.Context
	request Request
	hold    *buffers.Hold
	running bool // guarded by queue.mu
	done    chan struct{}
	err     error // valid once done is closed
}

// Start validates r, queues it and returns immediately. The collectives of a group run one at a time,
// in the order of the calls, on a background goroutine. ctx applies to the operation itself, as in
// [Group.Do]. The caller must not access the buffers until the work has completed.
//
// The algorithm is selected when r runs, so [ErrNotSupported] is returned by [Work.Wait].
func (g *Group) Start(ctx context.Context, r Request) (*Work, error) {
	if r.isP2P() {
		return g.startP2P(ctx, &r)
	}
	if err := g.validateRequest(&r); err != nil {
		return nil, err
	}
	return g.enqueue(ctx, &r), nil
}

// Wait waits for the operation to complete and returns its error. If ctx is done first, Wait returns
// the context's cause and the operation continues. Wait may be called more than once.
func (w *Work) Wait(ctx context.Context) error {
	if w.transfer != nil {
		return w.transfer.Wait(ctx)
	}
	select {
	case <-w.done:
		return w.err
	default:
	}
	if w.g.inOperator() {
		return errInOperator
	}
	select {
	case <-w.done:
		return w.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Done returns a channel that is closed when the operation has completed.
func (w *Work) Done() <-chan struct{} {
	if w.transfer != nil {
		return w.transfer.Done()
	}
	return w.done
}

// enqueue appends a copy of r to the queue.
func (g *Group) enqueue(ctx context.Context, r *Request) *Work {
	w := &Work{g: g, ctx: ctx, request: *r, done: make(chan struct{})}
	q := &g.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		w.err = g.health.Err()
		close(w.done)
		return w
	}
	w.hold = r.hold(nil)
	q.pending = append(q.pending, w)
	if !q.busy.Swap(true) {
		q.worker.Go(g.drainQueue)
	}
	return w
}

// drainQueue runs queued work until there is none.
func (g *Group) drainQueue() {
	for {
		g.mu.Lock()
		w := g.queue.next()
		if w == nil {
			g.mu.Unlock()
			return
		}
		w.err = g.dispatch(w.ctx, &w.request)
		more := g.queue.finish(w)
		g.mu.Unlock()
		close(w.done)
		if !more {
			return
		}
	}
}

// queue holds the work that has not completed, in order.
type queue struct {
	busy    atomic.Bool // the worker goroutine is active; written under mu
	mu      sync.Mutex
	pending []*Work
	closed  bool
	worker  sync.WaitGroup
}

// next marks the oldest work as running and returns it. If there is none, the queue becomes idle.
func (q *queue) next() *Work {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.pending) == 0 {
		q.busy.Store(false)
		return nil
	}
	q.pending[0].running = true
	return q.pending[0]
}

// finish removes the running work w and reports whether there is more. If not, the queue becomes
// idle.
func (q *queue) finish(w *Work) (more bool) {
	heap.Release(w.hold)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending[0] = nil
	q.pending = q.pending[1:]
	q.busy.Store(len(q.pending) > 0)
	return len(q.pending) > 0
}

// cancel removes w unless it has begun to run, and reports whether it did.
func (q *queue) cancel(w *Work) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !w.running {
		q.pending = slices.DeleteFunc(q.pending, func(other *Work) bool { return other == w })
		heap.Release(w.hold)
	}
	return !w.running
}

// contains reports whether a run of p is queued or running.
func (q *queue) contains(p *Persistent) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.ContainsFunc(q.pending, func(w *Work) bool { return w.request.persistent == p })
}

// close rejects new work and waits for the worker, which fails the remaining work.
func (q *queue) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.worker.Wait()
}
