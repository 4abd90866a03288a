//go:build unix

package stream

import (
	"bytes"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// gatherFrames is the maximum number of frames per system call.
	gatherFrames = 8
	// maxBurst limits the bytes that one Poll moves per connection and direction, so that no queue
	// starves.
	maxBurst = 1 << 20
)

// progressSends writes queued frames until the socket buffer is full or maxBurst is reached.
func (c *conn) progressSends() {
	for left := maxBurst; c.sends.n > 0 && left > 0; {
		want, n, err := c.write()
		if err == unix.EAGAIN {
			return
		}
		if err == unix.EFAULT {
			c.failMemoryFault("send")
			return
		}
		if err != nil {
			c.sendFailed(err)
			return
		}
		c.advanceSends(n)
		if n < want {
			return
		}
		left -= n
	}
}

// maxCoalescedSend is the largest payload that is copied next to its header to avoid a vectored
// write.
const maxCoalescedSend = 4 << 10

// write performs one write. It returns the number of bytes attempted and the number written.
func (c *conn) write() (want, n int, err error) {
	if c.tls != nil {
		c.gather()
		n, err = c.tls.write(&c.t.vec)
		return n, n, err
	}
	if p := c.sends.at(0); c.sends.n == 1 && c.sent == 0 && p.Len <= maxCoalescedSend {
		b := c.t.sendBuf[:wire.FrameSize+p.Len]
		copy(b, p.hdr[:])
		copy(b[wire.FrameSize:], p.bytes())
		n, err = writePlain(c.fd, b)
		return len(b), n, err
	}
	want = c.gather()
	n, err = c.t.vec.write(c.fd)
	return want, n, err
}

// gather fills the transport's vector with the unsent headers and payloads of the oldest frames and
// returns their total length.
func (c *conn) gather() int {
	v := &c.t.vec
	v.reset()
	skip := c.sent
	for i := 0; i < min(c.sends.n, gatherFrames) && v.bytes < maxBurst; i++ {
		p := c.sends.at(i)
		if skip < wire.FrameSize {
			v.add(p.hdr[skip:])
			v.add(p.bytes())
		} else {
			v.add(p.bytes()[skip-wire.FrameSize:])
		}
		skip = 0
	}
	return v.bytes
}

// advanceSends records that n more bytes were written and completes the sends that are finished.
func (c *conn) advanceSends(n int) {
	c.sent += n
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
	for n, got := 0, 0; c.recvs.n > 0 && (c.recvs.n != n || c.rx.payloadRead != got); {
		n, got = c.recvs.n, c.rx.payloadRead
		c.progressRecvs()
	}
	if c.fd < 0 { // the receive path has already failed the connection
		return
	}
	c.fail("send", c.closeReason(fmt.Errorf("%w: %w", transport.ErrPeerLost, err)))
}

// closeReason returns the error for a pending Bye or Truncated frame, or err if there is none. It
// discards the messages that precede the frame, for which no receive was posted.
func (c *conn) closeReason(err error) error {
	if c.rx.hdrRead > 0 {
		return err // not at a frame boundary
	}
	unread := io.MultiReader(bytes.NewReader(c.rx.buffered), readerFunc(c.readArrived))
	for {
		var b [wire.FrameSize]byte
		if _, readErr := io.ReadFull(unread, b[:]); readErr != nil {
			return err
		}
		f, parseErr := wire.ParseFrame(b[:], c.t.id.Job)
		switch {
		case parseErr != nil:
			return err
		case f.Kind == wire.Bye:
			return transport.ErrPeerClosed
		case f.Kind == wire.Truncated:
			return transport.ErrTruncated
		}
		if _, readErr := io.CopyN(io.Discard, unread, int64(f.Len)); readErr != nil {
			return err
		}
	}
}

// readArrived reads the bytes that have already arrived.
func (c *conn) readArrived(b []byte) (int, error) {
	if n, _ := c.readBytes(b); n > 0 {
		return n, nil
	}
	return 0, io.EOF
}
