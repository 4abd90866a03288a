package rendezvous

import (
	"bufio"
	"net"
	"sync"
)

// maxUnsent is how many frames may wait for a peer that reads slowly before its
// own asks wait too.
const maxUnsent = 256

// sendQueue is what one end of a connection still has to send. Anybody may post; a
// goroutine writes while there is something to write. How long a peer may take
// nothing is the business of beats: they close the connection.
type sendQueue struct {
	conn     net.Conn
	progress func() // the peer takes a long frame

	mu      sync.Mutex
	drained *sync.Cond // the queue has become shorter
	queue   []frame
	writing bool
	last    bool // nothing may follow the queue
	failed  bool
	writers sync.WaitGroup
}

func newSendQueue(conn net.Conn, progress func()) *sendQueue {
	o := &sendQueue{conn: conn, progress: progress}
	o.drained = sync.NewCond(&o.mu)
	return o
}

// send sends frames, in this order and soon. It does not block.
func (o *sendQueue) send(frames ...frame) { o.add(false, frames) }

// sendLast sends f as the last frame, and ends this direction of the connection.
func (o *sendQueue) sendLast(f frame) { o.add(true, []frame{f}) }

func (o *sendQueue) add(last bool, frames []frame) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.last || o.failed {
		return
	}
	o.last = last
	o.queue = append(o.queue, frames...)
	if !o.writing {
		o.writing = true
		o.writers.Go(o.write)
	}
}

// waitForCapacity waits while the peer is far behind.
func (o *sendQueue) waitForCapacity() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.queue) > maxUnsent && !o.failed {
		o.drained.Wait()
	}
}

// write writes until nothing is left. Why a connection fails, its reader knows.
func (o *sendQueue) write() {
	w := bufio.NewWriter(o.conn)
	for {
		o.mu.Lock()
		queue, last := o.queue, o.last
		o.queue = nil
		o.writing = len(queue) > 0
		o.drained.Broadcast()
		o.mu.Unlock()
		if len(queue) == 0 {
			return
		}
		var err error
		for _, f := range queue {
			if err == nil {
				err = writeFrame(w, f, o.progress)
			}
		}
		if err == nil {
			err = w.Flush()
		}
		if err == nil && last {
			closeWrite(o.conn)
		}
		if err != nil {
			o.fail()
		}
	}
}

// fail drops what is queued and all that follows.
func (o *sendQueue) fail() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.failed, o.queue = true, nil
	o.drained.Broadcast()
}

// wait waits until nobody writes any more. finish must have been called, or the
// connection closed.
func (o *sendQueue) wait() {
	o.mu.Lock()
	o.last = true // no writer starts beside Wait
	o.mu.Unlock()
	o.writers.Wait()
}

// closeWrite ends this direction of conn, so that the other end can read to the
// last byte; conn as a whole where one direction cannot end alone.
func closeWrite(conn net.Conn) {
	if checkIncomplete, ok := conn.(interface{ CloseWrite() error }); ok {
		checkIncomplete.CloseWrite()
		return
	}
	conn.Close()
}
