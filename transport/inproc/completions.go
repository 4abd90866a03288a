package inproc

import (
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
)

// completion is a finished request that has not been polled.
type completion struct {
	transport.Completion
	conn   *conn
	opKind opKind
}

// completions is a transport's completion queue. Any rank may push; only the owner takes.
type completions struct {
	mu    sync.Mutex
	queue fifo.Queue[completion]
	ready atomic.Int64  // queue length, readable without mu
	wake  chan struct{} // capacity 1; wakes Wait
}

// push queues done and wakes the owner.
func (c *completions) push(done completion) {
	c.mu.Lock()
	*c.queue.Push() = done
	c.ready.Store(int64(c.queue.Len()))
	c.mu.Unlock()

	c.signal()
}

// signal wakes a sleeping Wait. The channel keeps the signal if the owner is not asleep yet, so a
// signal that arrives between its last check and its sleep is not lost.
func (c *completions) signal() {
	select {
	case c.wake <- struct{}{}:
	default: // a signal is already pending
	}
}

// take moves the oldest completions into done and frees their entries in the connections' queues.
func (c *completions) take(done []transport.Completion) int {
	if c.ready.Load() == 0 {
		return 0 // an idle Poll does not contend with push for the lock
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	n := min(len(done), c.queue.Len())
	for i := range n {
		oldest := c.queue.Take(0)
		oldest.conn.outstanding[oldest.opKind]--
		done[i] = oldest.Completion
	}
	c.ready.Store(int64(c.queue.Len()))
	return n
}
