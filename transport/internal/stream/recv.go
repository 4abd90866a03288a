//go:build unix

package stream

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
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

// A readState says where the next bytes of a connection go. Any read may end in the middle of a header
// or a payload.
//
//	inHeader --> unmatched --+-- a posted receive matches ------------------> matched --> inHeader
//	                         +-- mayBuffer --> buffering --+-- one is posted ----^
//	                                                       +-- the payload ends --------> inHeader
type readState uint8

const (
	inHeader  readState = iota // to receiver.header
	unmatched                  // nowhere yet
	buffering                  // to an unexpected message
	matched                    // to the receive at receiver.target
)

// receiver is the read state of a connection. Each frame goes to the oldest posted receive that it
// matches. Nothing is read while no receive is posted, except by readRemaining.
//
// The size of the oldest receive selects how a new frame is read from the socket:
//
//	up to maxBufferedRecv     one read into readBuf, which may fetch many frames, and then copies
//	up to maxSpeculativeRead  one read into header and the receive buffer together, unless encrypted
//	larger                    one read into header, and then reads into the receive buffer
//
// The first two can read beyond the frame. Those bytes are kept in buffered, and precede the socket's.
type receiver struct {
	state       readState
	header      [wire.FrameSize]byte
	headerRead  int        // bytes of header read
	frame       wire.Frame // the decoded header; in the state inHeader, the previous one
	target      int        // the receives before this index do not match frame
	payloadRead int        // bytes of the payload read
	readBuf     []byte     // read-ahead buffer, allocated on first use
	buffered    []byte     // bytes read from the socket but not consumed yet
	draining    bool       // the socket is about to be closed; see readRemaining
	vec         vector     // scratch space for a speculative read
}

// progressRecvs reads until the socket is empty, a receive has to be posted or the burst is complete. It
// returns the number of bytes consumed.
func (c *conn) progressRecvs() (moved int) {
	rx := &c.rx
	more := true       // the socket may have input
	completed := false // some receive

	for c.recvs.Len() > 0 || (rx.draining && c.err == nil) {
		if needsRecv := rx.state == unmatched || rx.state == buffering; needsRecv && !c.placeFrame(completed) {
			break
		}
		if rx.state != inHeader && rx.payloadRead == rx.frame.Len {
			completed = completed || rx.state == matched
			c.finishFrame()
			continue
		}

		switch {
		case moved >= c.recvs.burst():
			return moved
		case len(rx.buffered) > 0:
			moved += c.consumeBuffered()
		case more:
			var n int
			n, more = c.readSocket()
			moved += n
		default:
			return moved
		}
	}
	return moved
}

// readRemaining reads all that has arrived, and keeps the messages that have no receive as unexpected ones. A
// collective may still post those receives, if only a later one has tried to write to a peer that has closed.
func (c *conn) readRemaining() {
	c.rx.draining = true
	for c.err == nil {
		posted := c.recvs.Len()
		if moved := c.progressRecvs(); moved == 0 && c.recvs.Len() == posted {
			return
		}
	}
}

// findRecv reports whether a posted receive matches the current frame, and moves rx.target to it.
func (c *conn) findRecv() bool {
	rx := &c.rx
	send := transport.Request{Seq: rx.frame.Seq, Ahead: rx.frame.Ahead}
	recvs := c.recvs.All()
	i := rx.target
	for i < len(recvs) && !transport.Matches(&send, &recvs[i].Request) {
		i++
	}
	rx.target = i
	return i < len(recvs)
}

// awaitsRecv reports whether nothing can be read until another receive is posted.
func (c *conn) awaitsRecv() bool { return c.rx.state == unmatched && !c.findRecv() && !c.mayBuffer() }

// placeFrame selects the destination of the current payload, and reports whether reading may continue.
// justCompleted says that the owner has yet to see a completed receive.
func (c *conn) placeFrame(justCompleted bool) bool {
	rx := &c.rx
	switch {
	case c.findRecv():
		return c.matchFrame()
	case rx.state == buffering:
		return true
	case justCompleted && rx.frame.Len > maxBufferedRecv:
		return false // the owner is likely to post this receive next, which saves a copy
	case !c.mayBuffer():
		return false
	case c.unexpected.bytes+rx.frame.Len > maxUnexpected:
		c.fail("recv", fmt.Errorf("%w: the peer has sent more than %d MiB ahead of their receives (operation %d)",
			transport.ErrProtocol, maxUnexpected>>20, rx.frame.Seq))
		return false
	}

	c.unexpected.arriving = c.newUnexpected(rx.frame)
	rx.state = buffering
	return true
}

// matchFrame directs the current frame, including any part that has been buffered, to the receive at
// rx.target. It returns false if that fails the connection.
func (c *conn) matchFrame() bool {
	rx := &c.rx
	p := c.recvs.At(rx.target)
	ok := c.checkFits(&rx.frame, p)
	if m := c.unexpected.arriving; m != nil {
		ok = ok && c.copyPayload(p.bytes(), m.buf[:rx.payloadRead])
		c.unexpected.arriving = nil
		c.freeUnexpected(m)
	}
	rx.state = matched
	return ok
}

// checkFits reports whether the payload of f fits receive p. Otherwise it fails the connection.
func (c *conn) checkFits(f *wire.Frame, p *pending) bool {
	if f.Len <= p.Len {
		return true
	}

	// The control frame cannot always be sent. The socket stays open until Close, or the peer would report a loss first.
	c.sendControlFrame(wire.Truncated)
	c.failRequests("recv", fmt.Errorf("%w: got %d bytes (operation %d, tag %#x), receive buffer holds %d",
		transport.ErrTruncated, f.Len, f.Seq, f.Tag, p.Len))
	return false
}

// copyPayload copies src to dst and reports whether dst was accessible. Otherwise it fails the connection.
func (c *conn) copyPayload(dst, src []byte) bool {
	fault := safecopy.Copy(dst, src)
	if fault != nil {
		c.failMemoryFault("recv")
	}
	return fault == nil
}

// finishFrame delivers the current frame, whose whole payload has been read.
func (c *conn) finishFrame() {
	rx := &c.rx
	if rx.state == matched {
		c.completeRecv(rx.target, &rx.frame)
	} else {
		*c.unexpected.arrived.Push() = c.unexpected.arriving
		c.unexpected.arriving = nil
	}

	rx.state = inHeader
	rx.headerRead = 0
	rx.payloadRead = 0
	rx.target = 0
}

// completeRecv completes the i-th oldest receive, which holds the payload of f.
func (c *conn) completeRecv(i int, f *wire.Frame) {
	c.complete(&c.recvs, i, transport.Completion{Seq: f.Seq, Tag: f.Tag, N: f.Len})
}

// destination returns the memory for the rest of the current header or payload.
func (c *conn) destination() []byte {
	rx := &c.rx
	switch rx.state {
	case inHeader:
		return rx.header[rx.headerRead:]
	case buffering:
		return c.unexpected.arriving.buf[rx.payloadRead:rx.frame.Len]
	default:
		return c.recvs.At(rx.target).bytes()[rx.payloadRead:rx.frame.Len]
	}
}

// advanceRead accounts for n bytes that were stored at the destination.
func (c *conn) advanceRead(n int) {
	rx := &c.rx
	if rx.state != inHeader {
		rx.payloadRead += n
		return
	}
	rx.headerRead += n
	if rx.headerRead == wire.FrameSize {
		c.decodeHeader()
	}
}

// decodeHeader sets rx.frame if the header just read announces data. Otherwise it fails the connection.
func (c *conn) decodeHeader() {
	f, err := wire.ParseFrame(c.rx.header[:], c.t.id.Job)
	switch {
	case err != nil:
		c.fail("recv", fmt.Errorf("%w: %w", transport.ErrProtocol, err))
	case f.Kind == wire.Bye:
		c.fail("recv", transport.ErrPeerClosed)
	case f.Kind == wire.Truncated: // a message from this rank did not fit the peer's buffer
		c.fail("send", transport.ErrTruncated)
	default:
		c.rx.frame = f
		c.rx.state = unmatched
	}
}

// consumeBuffered moves bytes from rx.buffered to the destination, and returns their number.
func (c *conn) consumeBuffered() int {
	rx := &c.rx
	dst := c.destination()
	n := min(len(dst), len(rx.buffered))
	if rx.state != matched {
		copy(dst, rx.buffered)
	} else if ok := c.copyPayload(dst, rx.buffered); !ok {
		return 0
	}

	rx.buffered = rx.buffered[n:]
	c.advanceRead(n)
	return n
}

// readSocket performs one read while rx.buffered is empty. It returns the number of bytes that it has
// consumed, and whether more may be available.
func (c *conn) readSocket() (n int, more bool) {
	rx := &c.rx
	if rx.state != inHeader {
		if rx.frame.Len <= maxCoalescedSend { // probably in the middle of a batch
			return 0, c.readAhead(readAheadSize)
		}
		return c.readDirectly(nil)
	}

	if rx.draining { // there may be no receive
		return 0, c.readAhead(readAheadSize)
	}

	oldest := c.recvs.At(0)
	inOrder := !oldest.Ahead && !rx.frame.Ahead
	switch {
	case oldest.Len <= maxBufferedRecv:
		return 0, c.readAhead(c.readAheadLimit())
	case oldest.Len <= maxSpeculativeRead && inOrder && c.tls == nil:
		return c.readDirectly(oldest.bytes())
	default:
		return c.readDirectly(nil)
	}
}

// readAheadLimit returns the number of bytes to read ahead. If a large receive follows the small one, as data
// follows a fingerprint, it stops where that payload should begin, which would otherwise be copied twice.
func (c *conn) readAheadLimit() int {
	if c.recvs.Len() > 1 && c.recvs.At(1).Len > maxBufferedRecv {
		return wire.FrameSize + c.recvs.At(0).Len + wire.FrameSize
	}
	return readAheadSize
}

// readAhead reads up to limit bytes into the empty rx.buffered and reports whether more may be available.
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
	return n == limit
}

// readDirectly is like readSocket, and reads into the destination. If speculative is not nil, it is the
// buffer of the oldest receive, and gets the bytes that follow the header.
func (c *conn) readDirectly(speculative []byte) (n int, more bool) {
	dst := c.destination()
	v := &c.rx.vec
	v.add(dst)
	v.add(speculative)
	defer v.reset()

	var err error
	c.beginIO(&c.recvs)
	if speculative == nil {
		n, err = c.readBytes(v.at(0))
	} else {
		n, err = v.read(c.fd)
	}
	more = n == v.bytes // a short read has emptied the socket
	if ok := c.endIO(&c.recvs, !more) && c.checkRead(n, err, v.bytes); !ok {
		return 0, false
	}

	c.advanceRead(min(n, len(dst)))
	if n > len(dst) && c.err == nil {
		c.keepSpeculated(speculative[:n-len(dst)])
	}
	return n, more
}

// keepSpeculated accounts for the bytes that a speculative read has stored in the oldest receive. It moves
// those that belong elsewhere to rx.buffered, before a completion returns their memory to the user.
func (c *conn) keepSpeculated(b []byte) {
	rx := &c.rx
	if c.findRecv() && rx.target == 0 {
		rx.payloadRead = min(len(b), rx.frame.Len)
	}
	rx.readBuf = append(rx.readBuf[:0], b[rx.payloadRead:]...)
	rx.buffered = rx.readBuf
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
	case err == nil && (n > 0 || want == 0):
		return true
	case err == nil: // EOF without a Bye frame
		c.fail("recv", fmt.Errorf("%w: connection closed unexpectedly", transport.ErrPeerLost))
	case err == unix.EAGAIN: // nothing has arrived
	case err == unix.EFAULT:
		c.failMemoryFault("recv")
	case errors.Is(err, errModified): // keep the socket open, so that the peer does not report a loss first
		c.failRequests("recv", err)
	default:
		c.fail("recv", fmt.Errorf("%w: %w", transport.ErrPeerLost, err))
	}
	return false
}
