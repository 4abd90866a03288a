package rendezvous

import (
	"bufio"
	"net"
	"sync"
)

// maxUnsent is the queue length above which the server stops reading a client's requests.
const maxUnsent = 256

// sendQueue holds a connection's outgoing frames. It is safe for concurrent use. A writer goroutine
// runs while the queue is not empty. Writes have no deadline; a heartbeat timeout closes the
// connection instead.
type sendQueue struct {
	conn     net.Conn
	progress func() // called between the parts of a large frame

	mu      sync.Mutex
	drained *sync.Cond // signaled when the queue shrinks
	queue   []frame
	writing bool
	last    bool // no more frames are accepted
	failed  bool
	writers sync.WaitGroup
}

func newSendQueue(conn net.Conn, progress func()) *sendQueue {
	q := &sendQueue{conn: conn, progress: progress}
	q.drained = sync.NewCond(&q.mu)
	return q
}

// send queues frames in order without blocking.
func (q *sendQueue) send(frames ...frame) { q.add(false, frames) }

// sendLast queues a final frame, after which the connection is half-closed.
func (q *sendQueue) sendLast(f frame) { q.add(true, []frame{f}) }

func (q *sendQueue) add(last bool, frames []frame) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.last || q.failed {
		return
	}
	q.last = last
	q.queue = append(q.queue, frames...)
	if !q.writing {
		q.writing = true
		q.writers.Go(q.write)
	}
}

// waitForCapacity blocks while more than maxUnsent frames are queued.
func (q *sendQueue) waitForCapacity() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.queue) > maxUnsent && !q.failed {
		q.drained.Wait()
	}
}

// write drains the queue. Connection errors are left for the reader to report.
func (q *sendQueue) write() {
	w := bufio.NewWriter(q.conn)
	for {
		q.mu.Lock()
		queue, last := q.queue, q.last
		q.queue = nil
		q.writing = len(queue) > 0
		q.drained.Broadcast()
		q.mu.Unlock()
		if len(queue) == 0 {
			return
		}
		var err error
		for _, f := range queue {
			if err == nil {
				err = writeFrame(w, f, q.progress)
			}
		}
		if err == nil {
			err = w.Flush()
		}
		if err == nil && last {
			closeWrite(q.conn)
		}
		if err != nil {
			q.fail()
		}
	}
}

// fail discards all queued and future frames.
func (q *sendQueue) fail() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.failed, q.queue = true, nil
	q.drained.Broadcast()
}

// wait waits for the writer to exit. The caller must have called sendLast or closed the connection.
func (q *sendQueue) wait() {
	q.mu.Lock()
	q.last = true // prevents a writer from starting during Wait
	q.mu.Unlock()
	q.writers.Wait()
}

// closeWrite half-closes conn so that the peer can read all remaining data. It falls back to Close
// if conn does not support half-close.
func closeWrite(conn net.Conn) {
	if checkIncomplete, ok := conn.(interface{ CloseWrite() error }); ok {
		checkIncomplete.CloseWrite()
		return
	}
	conn.Close()
}
