//go:build unix

package stream

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// maxSpeculativeRead is the largest receive for which header and payload are read in one system call. That read
// guesses that the next message is for the oldest receive and fills its buffer. If the message is shorter, the
// buffer also gets bytes of the following frames, which are then copied to receiver.buffered.
const maxSpeculativeRead = 64 << 10

// maxBufferedRecv is the largest receive that goes through the read-ahead buffer. Small messages
// often arrive in batches, and copying one is cheaper than another system call.
const maxBufferedRecv = 20 << 10

// readAheadSize is the size of the read-ahead buffer.
const readAheadSize = 32 << 10

// A readState says where the next bytes of a socket go. Any read may end in the middle of a header
// or a payload.
//
//	inHeader --> unplaced -- placeFrame --> inPayload --> inHeader
//	    +------------ a Bye, the end of the stream, or an error -----> ended
type readState uint8

const (
	inHeader  readState = iota // the bytes go to receiver.header
	unplaced                   // the header has been read, but the payload has no destination yet
	inPayload                  // the bytes go to the arrival that receiver.message names
	ended                      // no more bytes will come
)

// receiver is the read state of a socket. While no receive is posted, nothing is read, except by readRemaining.
// The added sockets are read only while a message is arriving, because they carry only pieces.
//
// Between messages, the size of the oldest receive selects how a new frame is read from the socket:
//
//	up to maxBufferedRecv     one read into readBuf, which may fetch many frames, and then copies
//	up to maxSpeculativeRead  one read into header and the receive buffer together, unless encrypted
//	larger                    one read into header, and then reads into the receive buffer
//
// If the previous message was much shorter than its receive, the next one is probably short too, so the first
// method replaces the second. The first two methods can read beyond the end of the frame. Those bytes are kept
// in buffered, and are consumed before the socket is read again.
type receiver struct {
	state       readState
	header      [wire.FrameSize]byte
	headerRead  int        // bytes of header read
	frame       wire.Frame // the decoded header; in the state inHeader, the previous one
	message     uint32     // the number of the message that the payload belongs to
	payloadRead int        // bytes of the payload read
	readBuf     []byte     // read-ahead buffer, allocated on first use
	buffered    []byte     // bytes read from the socket but not consumed yet
	vec         vector     // scratch space for a speculative read
	wasShort    bool       // the previous message was small, although its receive was not
	end         error      // why the state is ended
	turn
}

// wantsInput reports whether a receive may depend on what the socket has next.
func (s *socket) wantsInput() bool {
	c := s.c
	if c.arrivals.draining {
		return c.err == nil
	}
	return c.recvs.Len() > 0 && (s.isFirst() || c.arrivals.messages.Len() > 0)
}

// progressRecvs reads until the socket is empty, its frame has no place yet or the burst is complete. It
// returns the number of bytes consumed.
func (s *socket) progressRecvs() (moved int) {
	moved = s.readFrames()
	if mayHaveEnded := s.rx.state != inHeader || len(s.c.sockets) > 1; mayHaveEnded {
		s.c.checkEnd()
	}
	return moved
}

// readFrames does the work of progressRecvs.
func (s *socket) readFrames() (moved int) {
	rx := &s.rx
	more := true       // the socket may have input
	completed := false // this call has completed a receive

	for s.wantsInput() && rx.state != ended {
		if rx.state == unplaced && s.receiveAtOnce() {
			completed = true
			continue
		}
		if rx.state == unplaced && (s.c.err != nil || !s.placeFrame(completed)) {
			break
		}
		if rx.state == inPayload && rx.payloadRead == rx.frame.PayloadLen() {
			completed = s.finishFrame() || completed
			continue
		}

		// If this message began as an unexpected one, its receive may have been posted since. The rest of the payload
		// can then go there directly, which saves a copy.
		isWhole := rx.state == inPayload && rx.frame.Kind == wire.Data
		if isWhole && !s.c.matchUnexpected(rx.payloadRead) {
			break
		}

		switch {
		case moved >= rx.burst():
			return moved
		case len(rx.buffered) > 0:
			moved += s.consumeBuffered()
		case more:
			var n int
			n, more = s.readSocket()
			moved += n
		default:
			return moved
		}
	}
	return moved
}

// readRemaining reads everything that has arrived before the sockets are closed, and keeps the messages that
// have no receive as unexpected messages. Suppose that the peer has sent its last data for collective 1 and
// closed, and that a send of collective 2 then fails here. Collective 1 can still post its receives and
// succeed.
func (c *conn) readRemaining() {
	c.arrivals.draining = true
	for c.err == nil {
		finished := c.arrivals.oldest
		moved := 0
		for _, s := range c.sockets {
			moved += s.progressRecvs()
		}
		if moved == 0 && c.arrivals.oldest == finished {
			return
		}
	}
}

// receiveAtOnce is a shortcut for a message that has already been read in full, while no other message is
// arriving. It completes the matching receive without recording an arrival, and reports whether it has done so.
func (s *socket) receiveAtOnce() bool {
	c := s.c
	rx := &s.rx
	f := &rx.frame
	rest := f.Len - rx.payloadRead
	if f.Kind != wire.Data || rest > len(rx.buffered) || c.arrivals.messages.Len() > 0 {
		return false
	}
	i := c.findRecv(f)
	if i < 0 || f.Len > c.recvs.At(i).Len {
		return false
	}

	if rest > 0 && !c.copyPayload(c.recvs.At(i).bytes()[rx.payloadRead:], rx.buffered[:rest]) {
		return false
	}
	rx.buffered = rx.buffered[rest:]
	rx.expectHeader()
	rx.wasShort = f.Len <= maxCoalescedSend && c.recvs.At(i).Len > maxBufferedRecv

	c.completeRecv(i, f)
	c.arrivals.oldest++
	return true
}

func (rx *receiver) expectHeader() {
	rx.state = inHeader
	rx.headerRead = 0
	rx.payloadRead = 0
	rx.wasShort = false
}

// placeFrame selects the destination of the current payload, and reports whether reading may continue. See
// beginMessage for justCompleted.
func (s *socket) placeFrame(justCompleted bool) bool {
	rx := &s.rx
	var placed bool
	if rx.frame.Kind == wire.Piece {
		rx.message = rx.frame.Message
		placed = !s.pieceIsEarly() && s.c.placePiece(&rx.frame)
	} else {
		rx.message = s.c.arrivals.next()
		placed = s.c.beginMessage(&rx.frame, justCompleted)
	}

	if placed {
		rx.state = inPayload
	}
	return placed
}

// pieceIsEarly reports whether the current frame, a piece, has arrived before the Divided frame of its message
// has been read. The piece must then wait. On the first socket, a piece cannot overtake its Divided frame, so
// the result is false, and placePiece reports the protocol violation.
func (s *socket) pieceIsEarly() bool {
	return !s.isFirst() && s.c.arrivals.isFuture(s.rx.frame.Message)
}

// isBlocked reports whether nothing can be read from the socket until a receive is posted or another socket advances.
func (s *socket) isBlocked() bool {
	rx := &s.rx
	switch {
	case rx.state != unplaced:
		return rx.state == ended
	case rx.frame.Kind == wire.Piece:
		return s.pieceIsEarly()
	default:
		return !s.c.mayBegin(&rx.frame)
	}
}

// finishFrame is called after the last byte of a frame has been read. It reports whether a receive has
// completed as a result.
func (s *socket) finishFrame() (completed bool) {
	rx := &s.rx
	s.c.arrivals.at(rx.message).missing -= rx.payloadRead
	rx.expectHeader()

	return s.c.deliverArrivals()
}

// destination returns the memory for the rest of the current header or payload.
func (s *socket) destination() []byte {
	rx := &s.rx
	if rx.state == inHeader {
		return rx.header[rx.headerRead:]
	}
	payload := s.c.arrivals.at(rx.message).buf[rx.frame.Offset:]
	return payload[rx.payloadRead:rx.frame.Len]
}

// advanceRead accounts for n bytes that were stored at the destination.
func (s *socket) advanceRead(n int) {
	rx := &s.rx
	s.c.arrivals.quietChecks = 0
	if rx.state != inHeader {
		rx.payloadRead += n
		return
	}
	rx.headerRead += n
	if rx.headerRead == wire.FrameSize {
		s.decodeHeader()
	}
}

// decodeHeader acts on the header just read.
func (s *socket) decodeHeader() {
	c := s.c
	f, err := wire.ParseFrame(s.rx.header[:], s.t.id.Job)
	switch {
	case err != nil:
		c.fail("recv", fmt.Errorf("%w: %w", transport.ErrProtocol, err))
	case f.Kind == wire.Bye:
		s.farewell.confirmed = true
		s.endInput(transport.ErrPeerClosed)
	case f.Kind == wire.Truncated: // a message from this rank did not fit the peer's buffer
		c.fail("send", transport.ErrTruncated)
	case f.StartsMessage() && !s.isFirst():
		c.fail("recv", fmt.Errorf("%w: a message begins on socket %d", transport.ErrProtocol, s.slot))
	default:
		s.rx.frame = f
		s.rx.state = unplaced
		if f.Sockets > 0 {
			c.openSockets(f.Sockets)
		}
	}
}

// endInput records that nothing more arrives on the socket. checkEnd decides what that means for the connection.
func (s *socket) endInput(reason error) {
	s.rx.state = ended
	s.rx.end = reason
	if errors.Is(reason, transport.ErrPeerClosed) {
		s.c.peerClosed = true
	}
}

// consumeBuffered moves bytes from rx.buffered to the destination, and returns their number.
func (s *socket) consumeBuffered() int {
	rx := &s.rx
	dst := s.destination()
	n := min(len(dst), len(rx.buffered))
	if rx.state == inHeader {
		copy(dst, rx.buffered)
	} else if ok := s.c.copyPayload(dst, rx.buffered); !ok {
		return 0
	}

	rx.buffered = rx.buffered[n:]
	s.advanceRead(n)
	return n
}

// readSocket performs one read while rx.buffered is empty. It returns the number of bytes that it has
// consumed, and whether more may be available.
func (s *socket) readSocket() (n int, more bool) {
	rx := &s.rx
	c := s.c
	switch {
	case rx.state != inHeader && rx.frame.Len <= maxCoalescedSend: // probably in the middle of a batch
		return 0, s.readAhead(readAheadSize)
	case rx.state != inHeader || c.arrivals.messages.Len() > 0: // a header is then likely to be that of a piece
		return s.readDirectly(nil)
	case c.arrivals.draining: // there may be no receive
		return 0, s.readAhead(readAheadSize)
	}

	oldest := c.recvs.At(0)
	inOrder := !oldest.Ahead && !rx.frame.Ahead
	switch {
	case oldest.Len <= maxBufferedRecv, oldest.Len <= maxSpeculativeRead && rx.wasShort:
		return 0, s.readAhead(c.readAheadLimit())
	case oldest.Len <= maxSpeculativeRead && inOrder && s.tls == nil:
		return s.readDirectly(oldest.bytes())
	default:
		return s.readDirectly(nil)
	}
}

// readAheadLimit returns the number of bytes to read ahead for the oldest receive, which is small. A large
// receive often follows it, as the data of a collective follows its fingerprint. The read then stops after the
// second header, so that the large payload can be read directly into its buffer instead of being copied.
func (c *conn) readAheadLimit() int {
	if c.recvs.Len() > 1 && c.recvs.At(1).Len > maxBufferedRecv {
		return min(wire.FrameSize+c.recvs.At(0).Len+wire.FrameSize, readAheadSize)
	}
	return readAheadSize
}

// readAhead reads up to limit bytes into the empty rx.buffered and reports whether more may be available.
func (s *socket) readAhead(limit int) bool {
	rx := &s.rx
	if cap(rx.readBuf) < readAheadSize {
		rx.readBuf = make([]byte, readAheadSize)
	}

	n, err := s.readBytes(rx.readBuf[:limit])
	if ok := s.checkRead(n, err, limit); !ok {
		return false
	}
	rx.buffered = rx.readBuf[:n]
	return n == limit
}

// readDirectly is like readSocket, and reads into the destination. If speculative is not nil, it is the
// buffer of the oldest receive, and gets the bytes that follow the header.
func (s *socket) readDirectly(speculative []byte) (n int, more bool) {
	dst := s.destination()
	v := &s.rx.vec
	v.add(dst)
	v.add(speculative)
	defer v.reset()

	var err error
	s.beginIO(&s.rx.turn)
	if speculative == nil {
		n, err = s.readBytes(v.at(0))
	} else {
		n, err = v.read(s.fd)
	}
	more = n == v.bytes // a short read has emptied the socket
	if ok := s.endIO(&s.rx.turn, !more) && s.checkRead(n, err, v.bytes); !ok {
		return 0, false
	}

	s.advanceRead(min(n, len(dst)))
	if n > len(dst) && s.rx.state == unplaced {
		s.keepSpeculated(speculative[:n-len(dst)])
	}
	return n, more
}

// keepSpeculated accounts for b, the bytes that a speculative read has stored in the buffer of the oldest
// receive. Some or all of them may belong to another message. It moves those to rx.buffered now, because the
// receive may complete and return its buffer to the user before they are consumed.
func (s *socket) keepSpeculated(b []byte) {
	rx := &s.rx
	if rx.frame.Kind == wire.Data && s.c.findRecv(&rx.frame) == 0 {
		rx.payloadRead = min(len(b), rx.frame.Len)
	}
	rx.readBuf = append(rx.readBuf[:0], b[rx.payloadRead:]...)
	rx.buffered = rx.readBuf
}

// readBytes is like read(2), and decrypts if necessary.
func (s *socket) readBytes(b []byte) (int, error) {
	if s.tls != nil {
		return s.tls.read(b)
	}
	return readPlain(s.fd, b)
}

// checkRead reports whether a read of up to want bytes succeeded. EOF and any error but EAGAIN end the input.
func (s *socket) checkRead(n int, err error, want int) bool {
	switch {
	case err == nil && (n > 0 || want == 0):
		return true
	case err == nil: // EOF without a Bye frame
		s.endInput(s.c.withAddresses(fmt.Errorf("%w: %w", transport.ErrPeerLost, extension.ErrHungUp)))
	case err == unix.EAGAIN: // nothing has arrived
	case err == unix.EFAULT:
		s.c.failMemoryFault("recv")
	case errors.Is(err, errModified): // keep the socket open, so that the peer does not report a loss first
		s.c.failRequests("recv", err)
	default:
		s.endInput(s.c.withAddresses(fmt.Errorf("%w: %w", transport.ErrPeerLost, err)))
	}
	return false
}
