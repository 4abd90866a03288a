//go:build unix

package stream

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// maxBurst limits the bytes that one Poll moves per connection and direction, so that no queue
	// starves. It also bounds the raw system calls, which the runtime cannot preempt.
	maxBurst = preempt.MaxBytes
	// maxCoalescedSend is the largest payload that is copied next to its header to avoid a vectored
	// write.
	maxCoalescedSend = 4 << 10
	// maxCoalescedBytes ends the copying for one write, which is in vain if the socket is full.
	maxCoalescedBytes = 32 << 10
)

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

// progressSends writes queued frames until the socket buffer is full or the burst is complete. It returns
// the number of bytes written.
//
// The queued sends form one stream of bytes, and a write may end anywhere in it. The only state is
// c.sent, the position within the oldest frame:
//
//	| header | payload         | header | payload | ...
//	|<-- c.sent -->|<------- the next write ------- ...
//
// A send completes when the kernel has its last byte, which does not mean that the peer has it.
func (c *conn) progressSends() (moved int) {
	for c.sends.Len() > 0 && moved < c.sends.burst() {
		more, err := c.write()
		if err != nil {
			c.handleWriteError(err)
			return moved
		}

		moved += c.written
		c.advanceSends()
		if !more {
			break
		}
	}
	return moved
}

// handleWriteError fails the connection on any error but EAGAIN.
func (c *conn) handleWriteError(err error) {
	switch {
	case err == unix.EAGAIN: // the socket is full
	case err == unix.EFAULT:
		c.failMemoryFault("send")
	case errors.Is(err, errModified): // keeps the socket open, as in checkRead
		c.failRequests("send", err)
	default:
		c.sendFailed(err)
	}
}

// write performs one write and stores the number of bytes written in c.written. more reports whether
// the socket may accept more.
func (c *conn) write() (more bool, err error) {
	b := c.t.takeBatch()
	defer c.t.returnBatch(b)
	if fault := safecopy.Do(func() { c.gather(b) }); fault != nil {
		return false, unix.EFAULT
	}

	c.beginIO(&c.sends)
	switch {
	case c.tls != nil:
		c.written, err = c.tls.write(&b.vector)
		more = err == nil // a short write means only that the batch was limited to maxSealed
	case len(b.iov) == 1:
		c.written, err = writePlain(c.fd, b.at(0))
		more = c.written == b.bytes
	default:
		c.written, err = b.write(c.fd)
		more = c.written == b.bytes
	}

	if ok := c.endIO(&c.sends, !more); !ok {
		return false, nil
	}
	return more, err
}

// gather fills the empty b with the unsent headers and payloads of the oldest frames.
func (c *conn) gather(b *batch) {
	// b.buf[start:end] is not in the vector yet. Only the oldest frame can be partially written.
	start, end := min(c.sent, wire.FrameSize), 0
	skip := c.sent - start

	for i := 0; i < c.sends.Len() && b.bytes < c.sends.burst(); i++ {
		p := c.sends.At(i)
		wire.Frame{Kind: wire.Data, Ahead: p.Ahead, Job: c.t.id.Job, Seq: p.Seq, Tag: p.Tag, Len: p.Len}.Put(b.buf[end:])
		end += wire.FrameSize

		payload := p.bytes()[skip:]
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
func (c *conn) advanceSends() {
	c.sent += c.written
	c.written = 0

	for c.sends.Len() > 0 {
		p := c.sends.At(0)
		size := wire.FrameSize + p.Len
		if c.sent < size {
			return
		}
		c.sent -= size
		c.complete(&c.sends, 0, transport.Completion{Seq: p.Seq, Tag: p.Tag, N: p.Len})
	}
}

// sendFailed fails the connection after a write error. It first reads what has already arrived, which may end with
// the peer's reason for closing.
func (c *conn) sendFailed(err error) {
	if c.recvs.claimed { // another goroutine is reading, and the next write fails again
		return
	}

	c.readRemaining()
	if !c.released() { // otherwise the receive path has found the reason
		c.fail("send", fmt.Errorf("%w: %w", transport.ErrPeerLost, err))
	}
}
