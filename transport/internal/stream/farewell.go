//go:build unix

package stream

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// A farewell is how Flush confirms delivery if the kernel does not count unacknowledged bytes, as in some
// sandboxes. The socket ends its stream with a Bye frame and a FIN, and waits for evidence that the FIN has
// arrived. TCP delivers in order, so a host that has the FIN has all the data.
//
//	writing the Bye ---> ended -- the FIN is acknowledged, or the peer's stream ends --> confirmed
//	       +---------------+----- the peer's Bye arrives: it receives nothing more ---------^
//
// If the kernel does not report the acknowledgment of a FIN either, this side asks for a receipt in the
// handshake. The peer then answers the FIN by ending its own stream; see sendReceipt.
type farewell struct {
	bye       [wire.FrameSize]byte // equal in both directions
	written   int                  // bytes of bye
	tail      []byte               // the end of the input so far, up to the length of bye
	ended     bool
	confirmed bool
}

// receiptInterval is how often a socket that owes a receipt looks for the peer's FIN. It is about the
// time for which a kernel delays an acknowledgment.
const receiptInterval = 40 * time.Millisecond

// advanceFarewell is like checkAcknowledged, for a socket that needs a farewell.
func (s *socket) advanceFarewell() (pending bool, discarded int, err error) {
	if s.tx.claimed || s.rx.claimed { // a worker is finishing its turn
		return true, 0, nil
	}
	f := &s.farewell
	wire.Frame{Kind: wire.Bye, Job: s.t.id.Job}.Put(f.bye[:])

	// Read before writing the FIN. The end of the peer's stream counts as a receipt only if it comes after this
	// side's FIN. An earlier end says nothing about the data.
	discarded, err = s.readTail()
	if f.sawBye() {
		s.c.peerClosed = true
		f.confirmed = true
	}
	if f.ended && !f.confirmed {
		acknowledged, _ := s.t.cfg.Acks.EndAcknowledged(s.fd) // after an error, a receipt follows
		f.confirmed = acknowledged || err == io.EOF
	}

	if f.confirmed || !s.hasSent {
		return false, discarded, nil
	}
	if err == nil && !f.ended {
		err = s.endStream()
	}
	return true, discarded, err
}

// readTail is like discardInput, but decrypts the input and keeps its end. A Bye is always the last frame.
func (s *socket) readTail() (int, error) {
	f := &s.farewell
	f.appendInput(s.rx.buffered)
	s.rx.buffered = nil

	return s.discardInput(readsPerDiscard, func(b []byte) (int, error) {
		n, err := s.readBytes(b)
		f.appendInput(b[:n])
		return n, err
	})
}

func (f *farewell) sawBye() bool { return bytes.Equal(f.tail, f.bye[:]) }

func (f *farewell) appendInput(b []byte) {
	f.tail = append(f.tail, b[max(0, len(b)-len(f.bye)):]...)
	f.tail = f.tail[max(0, len(f.tail)-len(f.bye)):]
}

// endStream writes as much of the Bye as fits, and then the FIN. The next read reports a broken connection.
func (s *socket) endStream() error {
	f := &s.farewell
	if withinFrame := s.tx.frames.Len() > 0 && !s.atFrameBoundary(); !withinFrame {
		f.written += s.tryWrite(f.bye[f.written:])
		if f.written < len(f.bye) {
			return nil
		}
	}

	f.ended = true
	if err := unix.Shutdown(s.fd, unix.SHUT_WR); isAny(err, errors.ErrUnsupported, os.ErrPermission) {
		return fmt.Errorf("%w: cannot confirm delivery: shutdown: %w; allow that system call or the ioctl SIOCOUTQ",
			transport.ErrNotSupported, err)
	}
	return nil
}

// needsReceipt reports whether the kernel reveals no acknowledgments at all on nc.
func (t *Transport) needsReceipt(nc net.Conn) bool {
	if t.cfg.Acks == nil {
		return false
	}

	err := withFD(nc, func(fd int) error {
		_, err := t.cfg.Acks.Unacknowledged(fd)
		if err != nil {
			_, err = t.cfg.Acks.EndAcknowledged(fd)
		}
		return err
	})
	return err != nil
}

// sendReceipt ends this side's stream once the peer's FIN has arrived, which tells the peer that this host has
// all its data. Unread data stays in the socket. sendReceipt runs on s.receiptTimer rather than in Poll,
// because the owner may be blocked elsewhere, waiting for something that the peer does only after its Flush has
// returned.
func (s *socket) sendReceipt() {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if s.c.released() {
		return
	}

	if !s.t.cfg.Acks.EndReceived(s.fd) {
		s.receiptTimer.Reset(receiptInterval)
		return
	}
	unix.Shutdown(s.fd, unix.SHUT_WR)
	s.needsFarewell = true // the kernel counts this FIN as a byte, which the peer need not acknowledge
}
