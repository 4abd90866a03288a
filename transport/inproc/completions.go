package inproc

import (
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/transport"
)

// completion is a finished request that has not been polled.
type completion struct {
	transport.Completion
	conn   *Conn
	opKind opKind
}

// completions is a Transport's completion queue. Any rank may push; only the owner takes.
type completions struct {
	mu    sync.Mutex
	queue ring[completion]
	ready atomic.Int64  // queue length, readable without mu
	wake  chan struct{} // capacity 1; wakes Wait
}

func (c *completions) push(done completion) {
	c.mu.Lock()
	c.queue.push(done)
	c.ready.Store(int64(c.queue.len()))
	c.mu.Unlock()
	c.signal()
}

// signal wakes a sleeping Wait.
func (c *completions) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// take moves the oldest completions into done and frees their slots in the connections' queues.
func (c *completions) take(done []transport.Completion) int {
	if c.ready.Load() == 0 {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	n := min(len(done), c.queue.len())
	for i := range n {
		f := c.queue.pop()
		f.conn.outstanding[f.opKind]--
		done[i] = f.Completion
	}
	c.ready.Store(int64(c.queue.len()))
	return n
}
