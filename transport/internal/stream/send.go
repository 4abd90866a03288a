//go:build unix

package stream

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
)

const (
	// maxBurst limits the bytes that one Poll moves per socket and direction, so that no queue
	// starves. It also bounds the raw system calls, which the runtime cannot preempt.
	maxBurst = preempt.MaxBytes
	// maxCoalescedSend is the largest payload that is copied next to its header to avoid a vectored
	// write.
	maxCoalescedSend = 4 << 10
	// maxCoalescedBytes limits the bytes that are copied for one write, because the copy is wasted if the socket
	// turns out to be full.
	maxCoalescedBytes = 32 << 10
)

// sender is the write state of a socket.
//
// The queued frames form one stream of bytes, and a write may end anywhere in it:
//
//	| header | payload         | header | payload | ...
//	|<--- sent --->|<------- the next write ------- ...
type sender struct {
	frames  fifo.Queue[outgoingFrame]
	bytes   int // of frames that have yet to be written, including headers
	sent    int // bytes of the oldest frame that have been written, including its header
	written int // bytes of the latest write that advanceSends has yet to add to sent
	turn
}

// An outgoingFrame is a frame in the queue of a socket.
type outgoingFrame struct {
	header  wire.Frame
	payload []byte
	message uint32 // the number of its send
}

// A batch holds the frames of one write. Headers and small payloads are adjacent in buf, and the
// other payloads are ranges of their own.
type batch struct {
	vector
	buf [maxCoalescedBytes + queueDepth*wire.FrameSize]byte
}

// takeBatch returns an empty batch. The caller must hold t.mu.
func (t *Transport) takeBatch() *batch {
	last := len(t.batches) - 1
	if last < 0 {
		return &batch{vector: vector{iov: make([]unix.Iovec, 0, 2*queueDepth)}}
	}
	b := t.batches[last]
	t.batches = t.batches[:last]
	return b
}

// returnBatch undoes takeBatch.
func (t *Transport) returnBatch(b *batch) {
	b.reset()
	t.batches = append(t.batches, b)
}

// progressSends writes frames until the socket buffer is full or the burst is complete. It returns
// the number of bytes written.
//
// A send completes when the kernel has its last byte, which does not mean that the peer has it.
//
// Zero-copy sends would complete later, and delay the steps that reuse the buffer. The copy that they save is
// cheap, because the data is still in the cache. Real NICs may change this balance.
func (s *socket) progressSends() (moved int) {
	for s.tx.frames.Len() > 0 && moved < s.tx.burst() {
		more, err := s.write()
		if err != nil {
			s.handleWriteError(err)
			return moved
		}

		moved += s.tx.written
		s.advanceSends()
		if s.c.sends.Len() > 0 { // the socket has room again
			s.c.dispatchSends()
		}
		if !more {
			break
		}
	}
	return moved
}

// handleWriteError fails the connection on any error but EAGAIN.
func (s *socket) handleWriteError(err error) {
	switch {
	case err == unix.EAGAIN: // the socket is full
	case err == unix.EFAULT:
		s.c.failMemoryFault("send")
	case errors.Is(err, errModified): // keeps the socket open, as in checkRead
		s.c.failRequests("send", err)
	default:
		s.c.sendFailed(err)
	}
}

// write performs one write and stores the number of bytes written in tx.written. more reports whether
// the socket may accept more.
func (s *socket) write() (more bool, err error) {
	tx := &s.tx
	b := s.t.takeBatch()
	defer s.t.returnBatch(b)
	if fault := safecopy.Do(func() { tx.gather(b) }); fault != nil {
		return false, unix.EFAULT
	}

	s.beginIO(&tx.turn)
	switch {
	case s.tls != nil:
		tx.written, err = s.tls.write(&b.vector)
		more = err == nil // a short write means only that the batch was limited to maxSealed
	case len(b.iov) == 1:
		tx.written, err = writePlain(s.fd, b.at(0))
		more = tx.written == b.bytes
	default:
		tx.written, err = b.write(s.fd)
		more = tx.written == b.bytes
	}

	if ok := s.endIO(&tx.turn, !more); !ok {
		return false, nil
	}
	return more, err
}

// gather fills the empty b with the unsent headers and payloads of the oldest frames.
func (tx *sender) gather(b *batch) {
	// b.buf[start:end] is not in the vector yet. Only the oldest frame can be partially written.
	start, end := min(tx.sent, wire.FrameSize), 0
	skip := tx.sent - start

	for i := 0; i < min(tx.frames.Len(), queueDepth) && b.bytes < tx.burst(); i++ {
		f := tx.frames.At(i)
		f.header.Put(b.buf[end:])
		end += wire.FrameSize

		payload := f.payload[skip:]
		skip = 0
		if len(payload) <= maxCoalescedSend && end+len(payload) <= maxCoalescedBytes {
			end += copy(b.buf[end:], payload)
			continue
		}
		b.add(b.buf[start:end])
		b.add(payload)
		start = end
	}
	b.add(b.buf[start:end])
}

// advanceSends accounts for the latest write and completes the sends that it has finished.
func (s *socket) advanceSends() {
	tx := &s.tx
	tx.sent += tx.written
	tx.bytes -= tx.written
	tx.written = 0

	for tx.frames.Len() > 0 {
		f := tx.frames.At(0)
		size := wire.FrameSize + len(f.payload)
		if tx.sent < size {
			return
		}
		tx.sent -= size
		s.c.frameWritten(f.message)
		tx.frames.Remove(0)
	}
}

// sendFailed fails the connection after a write error. It first reads what has already arrived, which may end with
// the peer's reason for closing.
func (c *conn) sendFailed(err error) {
	for _, s := range c.sockets {
		if s.rx.claimed { // another goroutine is reading; the next write will fail again and return here
			return
		}
	}

	c.readRemaining()
	switch {
	case c.released(): // the receive path has found the reason
	case c.peerClosed && c.growth.unconfirmed > 0: // an unconfirmed socket may hold the peer's last pieces; the next write retries
	default:
		c.fail("send", c.explainEnd(err))
	}
}
