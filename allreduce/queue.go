package allreduce

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/mem"
)

// queue keeps the order of the calls. A blocking call that finds it idle, and the
// turn free, runs in its own goroutine; everything else runs in one goroutine that
// ends when the queue is empty.
type queue struct {
	busy    atomic.Bool // something is queued, or runs that was
	mu      sync.Mutex  // guards what follows, and changes of busy
	started []*Work     // those that have not ended, in order
	closed  bool
	driver  sync.WaitGroup
}

// Work is a collective that was started.
type Work struct {
	g       *Group
	ctx     context.Context
	request Request
	barrier bool
	begun   bool // under the queue's mu
	done    chan struct{}
	err     error
}

// Start queues a collective and returns at once. It runs in the order of the
// calls, bounded by ctx. The request's memory must stay untouched until Wait
// returned the collective's result.
func (g *Group) Start(ctx context.Context, r Request) (*Work, error) {
	if err := g.err(); err != nil {
		return nil, err
	}
	if _, err := g.layoutOf(&r); err != nil {
		return nil, err
	}
	r.Counts, r.RecvCounts = slices.Clone(r.Counts), slices.Clone(r.RecvCounts)
	return g.enqueue(ctx, r, false), nil
}

// Wait returns the collective's error when it has ended. If ctx ends before, Wait
// returns ctx's error and the collective goes on; its own context is Start's.
func (p *Work) Wait(ctx context.Context) error {
	select {
	case <-p.done:
		return p.err
	default:
	}
	if p.g.inOperator() {
		return errInOperator
	}
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Done is closed when the collective has ended.
func (p *Work) Done() <-chan struct{} { return p.done }

func (g *Group) enqueue(ctx context.Context, r Request, barrier bool) *Work {
	p := &Work{g: g, ctx: ctx, request: r, barrier: barrier, done: make(chan struct{})}
	q := &g.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		p.err = g.err()
		close(p.done)
		return p
	}
	q.started = append(q.started, p)
	if !q.busy.Load() {
		q.busy.Store(true)
		q.driver.Go(g.drive)
	}
	return p
}

// drive runs what is queued until nothing is.
func (g *Group) drive() {
	for p := g.queue.oldest(); p != nil; p = g.queue.oldest() {
		g.mu.Lock()
		if g.queue.begin(p) {
			r := p.request // run changes it, while uses may look
			p.err = g.run(p.ctx, &r, p.barrier)
			g.queue.remove(p)
			close(p.done)
		}
		g.mu.Unlock()
	}
}

// oldest is the next to run. An empty queue becomes idle.
func (q *queue) oldest() *Work {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.started) == 0 {
		q.busy.Store(false)
		return nil
	}
	return q.started[0]
}

// begin says that p may run: it was not withdrawn.
func (q *queue) begin(p *Work) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	p.begun = len(q.started) > 0 && q.started[0] == p
	return p.begun
}

func (q *queue) remove(p *Work) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.started = slices.DeleteFunc(q.started, func(have *Work) bool { return have == p })
}

// withdraw takes p out of the queue, unless it has begun.
func (q *queue) withdraw(p *Work) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !p.begun {
		q.started = slices.DeleteFunc(q.started, func(have *Work) bool { return have == p })
	}
	return !p.begun
}

// uses refuses to free m while a collective needs it that was started and has not ended.
func (q *queue) uses(m mem.Memory) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, p := range q.started {
		if p.request.uses(m) {
			return fmt.Errorf("%w: the buffer is in use by %v, which was started and has not ended; Wait for it before the buffer is freed",
				ErrInvalid, p.request.name())
		}
	}
	return nil
}

// close has what is queued end, and takes nothing more. The group is dead.
func (q *queue) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.driver.Wait()
}

// Do runs a collective on untyped memory and waits for its end.
func (g *Group) Do(ctx context.Context, r Request) error { return g.do(ctx, &r, false) }

// Barrier returns when every rank has called it.
func (g *Group) Barrier(ctx context.Context) error {
	return g.do(ctx, &Request{}, true)
}

// do runs r now, or when all is done that was started before.
func (g *Group) do(ctx context.Context, r *Request, barrier bool) error {
	if g.mu.TryLock() {
		if !g.queue.busy.Load() {
			defer g.mu.Unlock()
			return g.run(ctx, r, barrier)
		}
		g.mu.Unlock()
	}
	if g.inOperator() {
		return errInOperator
	}
	p := g.enqueue(ctx, *r, barrier)
	select {
	case <-p.done: // run honours ctx
	case <-ctx.Done():
		select {
		case <-p.done: // all the same
		default: // it may not even have begun
			err := g.publishError(g.attribute(ctx.Err()))
			if g.queue.withdraw(p) {
				return err
			}
			<-p.done
		}
	}
	return p.err
}
