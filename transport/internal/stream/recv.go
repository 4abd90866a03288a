//go:build unix

package stream

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// maxSpeculativeRead is the largest receive for which header and payload are read in one system
// call, assuming that the message fills the buffer. If it is shorter, the excess bytes are copied
// to receiver.buffered.
const maxSpeculativeRead = 64 << 10

// maxBufferedRecv is the largest receive that goes through the read-ahead buffer. Small messages
// often arrive in batches, and copying one is cheaper than another system call.
const maxBufferedRecv = 20 << 10

// readAheadSize is the size of the read-ahead buffer.
const readAheadSize = 32 << 10

// receiver is the read state of a connection.
type receiver struct {
	hdr         [wire.FrameSize]byte
	hdrRead     int // bytes of hdr read; frame is valid once this reaches wire.FrameSize
	frame       wire.Frame
	payloadRead int    // bytes of the payload read
	readBuf     []byte // read-ahead buffer, allocated on first use
	buffered    []byte // bytes read from the socket but not consumed yet
}

// progressRecvs reads until the socket is empty, no receive is posted or maxBurst is reached.
func (c *conn) progressRecvs() {
	drained := false // readAhead has emptied the socket
	for left := maxBurst; c.recvs.n > 0 && left > 0; {
		if len(c.rx.buffered) == 0 {
			if drained {
				return
			}
			if c.rx.hdrRead == 0 && c.recvs.at(0).Len <= maxBufferedRecv {
				var ok bool
				if ok, drained = c.readAhead(); !ok {
					return
				}
			}
		}
		n, full := c.readOnce()
		if !full || c.fd < 0 {
			return
		}
		left -= n
	}
}

// readAhead fills rx.buffered. It reports whether it read anything and whether the socket is now
// empty.
func (c *conn) readAhead() (ok, drained bool) {
	rx := &c.rx
	if rx.readBuf == nil {
		rx.readBuf = make([]byte, readAheadSize)
	}
	n, err := c.readBytes(rx.readBuf)
	if !c.checkRead(n, err, len(rx.readBuf)) {
		return false, true
	}
	rx.buffered = rx.readBuf[:n]
	return true, n < len(rx.readBuf)
}

// readOnce performs one read. full reports whether more data may be available.
func (c *conn) readOnce() (n int, full bool) {
	if c.rx.hdrRead < wire.FrameSize {
		return c.readHeader()
	}
	return c.readPayload()
}

func (c *conn) readHeader() (n int, full bool) {
	rx, p, v := &c.rx, c.recvs.at(0), &c.t.vec
	v.reset()
	v.add(rx.hdr[rx.hdrRead:])
	speculate := p.Len > 0 && p.Len <= maxSpeculativeRead && len(rx.buffered) == 0 && c.tls == nil
	if speculate {
		v.add(p.bytes())
	}
	n, full = c.read()
	if n == 0 {
		return 0, full
	}
	h := min(n, wire.FrameSize-rx.hdrRead)
	rx.hdrRead += h
	if rx.hdrRead < wire.FrameSize {
		return n, full
	}
	if !c.checkHeader(p) {
		return n, false
	}
	rx.payloadRead = n - h
	if excess := rx.payloadRead - rx.frame.Len; excess > 0 {
		rx.buffered = append([]byte(nil), p.bytes()[rx.frame.Len:rx.payloadRead]...)
		rx.payloadRead = rx.frame.Len
	}
	c.completeIfDone()
	return n, full || len(rx.buffered) > 0
}

// checkHeader reports whether the header just read announces data that fits receive p. Otherwise it
// fails the connection.
func (c *conn) checkHeader(p *pending) bool {
	f, err := wire.ParseFrame(c.rx.hdr[:], c.t.id.Job)
	switch {
	case err != nil:
		c.fail("recv", fmt.Errorf("%w: %w", transport.ErrProtocol, err))
	case f.Kind == wire.Bye:
		c.fail("recv", transport.ErrPeerClosed)
	case f.Kind == wire.Truncated:
		c.fail("send", transport.ErrTruncated)
	case f.Len > p.Len:
		c.sendControlFrame(wire.Truncated)
		c.fail("recv", fmt.Errorf("%w: got %d bytes (operation %d, tag %#x), receive buffer holds %d",
			transport.ErrTruncated, f.Len, f.Seq, f.Tag, p.Len))
	default:
		c.rx.frame = f
		return true
	}
	return false
}

// readPayload reads the rest of the payload.
func (c *conn) readPayload() (n int, full bool) {
	rx, p, v := &c.rx, c.recvs.at(0), &c.t.vec
	v.reset()
	rest := p.bytes()[rx.payloadRead:rx.frame.Len]
	v.add(rest)
	n, full = c.read()
	rx.payloadRead += n
	c.completeIfDone()
	return n, full
}

// completeIfDone completes the oldest receive if its whole payload has been read.
func (c *conn) completeIfDone() {
	rx := &c.rx
	if rx.payloadRead < rx.frame.Len {
		return
	}
	rx.hdrRead, rx.payloadRead = 0, 0
	c.complete(&c.recvs, transport.Completion{Seq: rx.frame.Seq, Tag: rx.frame.Tag, N: rx.frame.Len})
}

// read reads into the transport's vector from rx.buffered or, if that is empty, from the socket.
// full reports whether more data may be available.
func (c *conn) read() (n int, full bool) {
	v := &c.t.vec
	if len(c.rx.buffered) > 0 {
		n = v.copyFrom(c.rx.buffered)
		if c.rx.buffered = c.rx.buffered[n:]; len(c.rx.buffered) == 0 {
			c.rx.buffered = nil
		}
		return n, true
	}
	var err error
	if c.tls != nil {
		n, err = c.tls.read(v.at(0)) // the only range, because readHeader does not speculate
	} else {
		n, err = v.read(c.fd)
	}
	if !c.checkRead(n, err, v.bytes) {
		return 0, false
	}
	return n, n == v.bytes
}

// readBytes is like read(2), and decrypts if necessary.
func (c *conn) readBytes(b []byte) (int, error) {
	if c.tls != nil {
		return c.tls.read(b)
	}
	return readPlain(c.fd, b)
}

// checkRead reports whether a read of up to want bytes succeeded. It fails the connection on EOF
// and on any error but EAGAIN.
func (c *conn) checkRead(n int, err error, want int) bool {
	switch {
	case err == unix.EAGAIN:
		return false
	case err == unix.EFAULT:
		c.failMemoryFault("recv")
		return false
	case errors.Is(err, errModified): // keep the socket open, so that the peer does not report a loss first
		c.failRequests("recv", fmt.Errorf("%w: %w", transport.ErrProtocol, err))
		return false
	case err != nil:
		c.fail("recv", fmt.Errorf("%w: %w", transport.ErrPeerLost, err))
		return false
	case n == 0 && want > 0:
		c.fail("recv", fmt.Errorf("%w: connection closed unexpectedly", transport.ErrPeerLost))
		return false
	}
	return true
}
