//go:build unix

package stream

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// gatherFrames is the maximum number of frames per system call.
	gatherFrames = 8
	// maxBurst limits the bytes that one Poll moves per connection and direction, so that no queue
	// starves. It also bounds the raw system calls, which the runtime cannot preempt.
	maxBurst = preempt.MaxBytes
	// maxCoalescedSend is the largest payload that is copied next to its header to avoid a vectored
	// write.
	maxCoalescedSend = 4 << 10
)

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
	for c.sends.n > 0 && moved < c.sends.burst() {
		more, err := c.write()
		switch {
		case err == unix.EAGAIN:
			return moved
		case err == unix.EFAULT:
			c.failMemoryFault("send")
			return moved
		case errors.Is(err, errModified): // keeps the socket open, as in checkRead
			c.failRequests("send", err)
			return moved
		case err != nil:
			c.sendFailed(err)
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

// write performs one write and stores the number of bytes written in c.written. more reports whether
// the socket may accept more.
func (c *conn) write() (more bool, err error) {
	p := c.sends.at(0)
	oneSmallFrame := c.sends.n == 1 && c.sent == 0 && p.Len <= maxCoalescedSend
	if oneSmallFrame && c.tls == nil {
		frame := c.t.sendBuf[:wire.FrameSize+p.Len]
		copy(frame, p.header[:])
		copy(frame[wire.FrameSize:], p.bytes())
		c.written, err = writePlain(c.fd, frame)
		return c.written == len(frame), err
	}

	v := &c.sends.vec
	c.gather(v)
	c.beginIO(&c.sends)
	if c.tls != nil {
		c.written, err = c.tls.write(v)
		more = err == nil // a short write means only that the batch was limited to maxSealed
	} else {
		c.written, err = v.write(c.fd)
		more = c.written == v.bytes
	}
	v.reset()

	if ok := c.endIO(&c.sends, !more); !ok {
		return false, nil
	}
	return more, err
}

// gather fills the empty v with the unsent headers and payloads of the oldest frames.
func (c *conn) gather(v *vector) {
	frames := min(c.sends.n, gatherFrames)
	skip := c.sent
	for i := 0; i < frames && v.bytes < c.sends.burst(); i++ {
		p := c.sends.at(i)
		if skip < wire.FrameSize {
			v.add(p.header[skip:])
			v.add(p.bytes())
		} else {
			v.add(p.bytes()[skip-wire.FrameSize:])
		}
		skip = 0 // only the oldest frame can be partially written
	}
}

// advanceSends accounts for the latest write and completes the sends that it has finished.
func (c *conn) advanceSends() {
	c.sent += c.written
	c.written = 0

	for c.sends.n > 0 {
		p := c.sends.at(0)
		size := wire.FrameSize + p.Len
		if c.sent < size {
			return
		}
		c.sent -= size
		c.complete(&c.sends, transport.Completion{Seq: p.Seq, Tag: p.Tag, N: p.Len})
	}
}

// sendFailed fails the connection after a write error. It first delivers the messages that have
// already arrived and checks whether the peer gave a reason for closing.
func (c *conn) sendFailed(err error) {
	if c.recvs.claimed { // another goroutine is delivering them, and the next write fails again
		return
	}

	c.deliverArrived()
	if c.released() { // the receive path has already failed the connection
		return
	}

	lost := fmt.Errorf("%w: %w", transport.ErrPeerLost, err)
	c.fail("send", c.closeReason(lost))
}

// deliverArrived advances the posted receives as far as possible. One call of progressRecvs is not
// enough, because it stops at maxBurst.
func (c *conn) deliverArrived() {
	for c.recvs.n > 0 {
		posted := c.recvs.n
		payloadRead := c.rx.payloadRead
		c.progressRecvs()

		advanced := c.recvs.n != posted || c.rx.payloadRead != payloadRead
		if !advanced {
			return
		}
	}
}

// closeReason returns the error for a pending Bye or Truncated frame, or fallback if there is none. It
// discards the messages that precede the frame, for which no receive was posted.
func (c *conn) closeReason(fallback error) error {
	if c.rx.headerRead > 0 {
		return fallback // not at a frame boundary
	}

	unread := io.MultiReader(bytes.NewReader(c.rx.buffered), readerFunc(c.readArrived))
	for {
		var header [wire.FrameSize]byte
		if _, err := io.ReadFull(unread, header[:]); err != nil {
			return fallback
		}

		f, err := wire.ParseFrame(header[:], c.t.id.Job)
		switch {
		case err != nil:
			return fallback
		case f.Kind == wire.Bye:
			return transport.ErrPeerClosed
		case f.Kind == wire.Truncated:
			return transport.ErrTruncated
		}

		if _, err := io.CopyN(io.Discard, unread, int64(f.Len)); err != nil {
			return fallback
		}
	}
}

// readArrived reads the bytes that have already arrived, and returns io.EOF if there are none.
func (c *conn) readArrived(b []byte) (int, error) {
	n, _ := c.readBytes(b)
	if n == 0 {
		return 0, io.EOF
	}
	return n, nil
}
