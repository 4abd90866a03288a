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

// receiver is the read state of a connection. Each frame goes to the oldest posted receive, and nothing
// is read while there is none. Any read may end in the middle of a header or a payload.
//
//	header ----- headerRead reaches FrameSize -----> payload
//	  ^ |                                               |
//	  | +-- Bye, Truncated, invalid or too long: fail   |
//	  +------ payloadRead reaches frame.Len: complete --+
//
// The size of the receive buffer selects how a new frame is read from the socket:
//
//	up to maxBufferedRecv     one read into readBuf, which may fetch many frames, and then copies
//	up to maxSpeculativeRead  one read into header and the receive buffer together, unless encrypted
//	larger                    one read into header, and then reads into the receive buffer
//
// The first two can read beyond the frame. Those bytes are kept in buffered, and precede the socket's.
type receiver struct {
	header      [wire.FrameSize]byte
	headerRead  int        // bytes of header read
	frame       wire.Frame // the decoded header; valid in the payload state
	payloadRead int        // bytes of the payload read
	readBuf     []byte     // read-ahead buffer, allocated on first use
	buffered    []byte     // bytes read from the socket but not consumed yet
}

// progressRecvs reads until the socket is empty, no receive is posted or the burst is complete. It returns
// the number of bytes consumed.
func (c *conn) progressRecvs() (moved int) {
	drained := false // readAhead has emptied the socket
	for c.recvs.n > 0 && moved < c.recvs.burst() {
		if drained && len(c.rx.buffered) == 0 {
			break
		}
		if c.shouldReadAhead() {
			limit := c.readAheadLimit()
			if ok := c.readAhead(limit); !ok {
				break
			}
			drained = len(c.rx.buffered) < limit
		}

		n, more := c.readOnce()
		moved += n
		if !more || c.released() {
			break
		}
	}
	return moved
}

// shouldReadAhead reports whether the socket is at the start of a frame for a small receive.
func (c *conn) shouldReadAhead() bool {
	atFrameStart := len(c.rx.buffered) == 0 && c.rx.headerRead == 0
	return atFrameStart && c.recvs.at(0).Len <= maxBufferedRecv
}

// readAheadLimit returns the number of bytes to read ahead. If a large receive follows the small one, as data
// follows a fingerprint, it stops where that payload should begin, which would otherwise be copied twice.
func (c *conn) readAheadLimit() int {
	if c.recvs.n > 1 && c.recvs.at(1).Len > maxBufferedRecv {
		return wire.FrameSize + c.recvs.at(0).Len + wire.FrameSize
	}
	return readAheadSize
}

// readAhead reads up to limit bytes into the empty rx.buffered and reports whether there were any.
func (c *conn) readAhead(limit int) bool {
	rx := &c.rx
	if cap(rx.readBuf) < readAheadSize {
		rx.readBuf = make([]byte, readAheadSize)
	}

	n, err := c.readBytes(rx.readBuf[:limit])
	if ok := c.checkRead(n, err, limit); !ok {
		return false
	}
	rx.buffered = rx.readBuf[:n]
	return true
}

// readOnce performs one read for the oldest receive. more reports whether more data may be available.
func (c *conn) readOnce() (n int, more bool) {
	if c.rx.headerRead < wire.FrameSize {
		return c.readHeader()
	}
	return c.readPayload()
}

// readHeader reads the rest of the header and, if it speculates, the start of the payload.
func (c *conn) readHeader() (n int, more bool) {
	rx := &c.rx
	p := c.recvs.at(0)

	v := &c.recvs.vec
	v.add(rx.header[rx.headerRead:])
	// Speculating saves a system call, so it is pointless if the bytes come from a buffer.
	direct := len(rx.buffered) == 0 && c.tls == nil
	if direct && p.Len <= maxSpeculativeRead {
		v.add(p.bytes())
	}
	n, more = c.readVector()
	if n == 0 {
		return 0, more
	}

	headerBytes := min(n, wire.FrameSize-rx.headerRead)
	rx.headerRead += headerBytes
	if rx.headerRead < wire.FrameSize {
		return n, more
	}
	if ok := c.decodeHeader(p); !ok {
		return n, false
	}

	rx.payloadRead = n - headerBytes
	if rx.payloadRead > rx.frame.Len {
		// The message is shorter than the receive buffer, which now also holds the start of the
		// following frames. Copy them before the completion returns the buffer to the user. Only a
		// speculative read gets here, so rx.buffered is empty.
		excess := p.bytes()[rx.frame.Len:rx.payloadRead]
		rx.readBuf = append(rx.readBuf[:0], excess...)
		rx.buffered = rx.readBuf
		rx.payloadRead = rx.frame.Len
	}
	c.completeIfDone()
	return n, more || len(rx.buffered) > 0
}

// decodeHeader sets rx.frame and returns true if the header just read announces data that fits
// receive p. Otherwise it fails the connection.
func (c *conn) decodeHeader(p *pending) bool {
	f, err := wire.ParseFrame(c.rx.header[:], c.t.id.Job)
	switch {
	case err != nil:
		c.fail("recv", fmt.Errorf("%w: %w", transport.ErrProtocol, err))
	case f.Kind == wire.Bye:
		c.fail("recv", transport.ErrPeerClosed)
	case f.Kind == wire.Truncated: // a message from this rank did not fit the peer's buffer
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
func (c *conn) readPayload() (n int, more bool) {
	rx := &c.rx
	p := c.recvs.at(0)

	c.recvs.vec.add(p.bytes()[rx.payloadRead:rx.frame.Len])
	n, more = c.readVector()
	if n == 0 {
		return 0, more
	}

	rx.payloadRead += n
	c.completeIfDone()
	return n, more
}

// completeIfDone completes the oldest receive if its whole payload has been read.
func (c *conn) completeIfDone() {
	rx := &c.rx
	if rx.payloadRead < rx.frame.Len {
		return
	}
	rx.headerRead = 0
	rx.payloadRead = 0
	c.complete(&c.recvs, transport.Completion{Seq: rx.frame.Seq, Tag: rx.frame.Tag, N: rx.frame.Len})
}

// readVector reads into c.recvs.vec from rx.buffered or, if that is empty, from the socket, and resets
// the vector. more reports whether more data may be available.
func (c *conn) readVector() (n int, more bool) {
	v := &c.recvs.vec
	defer v.reset()

	if len(c.rx.buffered) > 0 {
		n = v.copyFrom(c.rx.buffered)
		c.rx.buffered = c.rx.buffered[n:]
		if len(c.rx.buffered) == 0 {
			c.rx.buffered = nil // frees a copy made by readHeader
		}
		return n, true
	}

	var err error
	c.beginIO(&c.recvs)
	if c.tls != nil {
		n, err = c.tls.read(v.at(0)) // the only range, because readHeader does not speculate
	} else {
		n, err = v.read(c.fd)
	}
	more = n == v.bytes // a short read has emptied the socket
	if ok := c.endIO(&c.recvs, !more); !ok {
		return 0, false
	}
	if ok := c.checkRead(n, err, v.bytes); !ok {
		return 0, false
	}
	return n, more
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
	case err == unix.EAGAIN: // nothing has arrived
	case err == unix.EFAULT:
		c.failMemoryFault("recv")
	case errors.Is(err, errModified): // keep the socket open, so that the peer does not report a loss first
		c.failRequests("recv", err)
	case err != nil:
		c.fail("recv", fmt.Errorf("%w: %w", transport.ErrPeerLost, err))
	case n == 0 && want > 0: // EOF without a Bye frame
		c.fail("recv", fmt.Errorf("%w: connection closed unexpectedly", transport.ErrPeerLost))
	default:
		return true
	}
	return false
}
