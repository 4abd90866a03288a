//go:build unix

package stream

import (
	"context"
	"errors"
	"io"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/transport"
)

// No event reports that a socket's data has been acknowledged, so Flush polls. The interval doubles
// from about one round trip in a data center.
const (
	minFlushInterval = 50 * time.Microsecond
	maxFlushInterval = 8 * time.Millisecond
)

// readsPerDiscard limits the input that one round of Flush discards per connection to about 1 MiB.
const readsPerDiscard = 256

// Acks gives access to the acknowledgments of a socket. An error means that the kernel does not tell, and says
// nothing about the peer.
type Acks interface {
	// Unacknowledged reports whether the peer's host has yet to acknowledge bytes that were written.
	Unacknowledged(fd int) (bool, error)
	// EndAcknowledged reports whether the peer's host has acknowledged this side's FIN and not sent its own.
	EndAcknowledged(fd int) (bool, error)
	// EndReceived reports whether the peer's FIN has arrived, even if unread data precedes it.
	EndReceived(fd int) bool
	// Acknowledge sends an acknowledgment that the kernel is delaying.
	Acknowledge(fd int)
}

var _ transport.Flusher = (*Transport)(nil)

// Flush implements [transport.Flusher]. Only sockets that carry messages can make it wait: a completed
// send on a pipe is in memory that the peer has mapped.
//
// SO_LINGER would make the kernel wait for the acknowledgments instead. But that wait cannot be interrupted,
// and it deadlocks two ranks that have unread data for each other.
func (t *Transport) Flush(ctx context.Context) error {
	if t.cfg.Acks == nil {
		return nil
	}
	t.beginFlush()

	interval := minFlushInterval
	for {
		awaited, discarded, err := t.flushOnce()
		if err != nil || awaited < 0 {
			return err
		}
		if ctx.Err() != nil {
			return t.OpError("flush", awaited, ctx.Err())
		}

		if !discarded {
			sleep.For(ctx, interval)
			interval = min(2*interval, maxFlushInterval)
		}
	}
}

// beginFlush makes the stall check treat every peer as awaited, so that a stall fails the Flush. It also sends
// the acknowledgments that the kernel is delaying, because the peers are likely to be waiting for them in their
// own Flush.
func (t *Transport) beginFlush() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.flushing = true
	for _, s := range t.sockets {
		if !s.c.released() {
			t.cfg.Acks.Acknowledge(s.fd)
		}
	}
}

// flushOnce returns a rank whose acknowledgment is outstanding, or -1, and whether it discarded input.
//
// It reads and discards the input of all connections, including those on which this rank has nothing to
// deliver. Suppose that each rank of a ring has sent more to the next rank than that rank's kernel can buffer.
// If no rank read from the previous one, all would wait forever.
func (t *Transport) flushOnce() (awaited int, discarded bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.closed {
		return -1, false, t.OpError("flush", -1, transport.ErrClosed)
	}

	t.notePoll()

	awaited = -1
	for _, c := range t.conns {
		for _, s := range c.sockets {
			if c.released() {
				break
			}
			pending, n := s.flushOnce()
			discarded = discarded || n > 0
			if pending && awaited < 0 {
				awaited = c.peer.Rank
			}
		}
		if c.undelivered {
			return -1, false, c.err
		}
	}
	return awaited, discarded, nil
}

// flushOnce reports whether data is unacknowledged, and returns the number of bytes of input that it has
// discarded. It fails the connection if no acknowledgment can arrive anymore. The end of a socket
// whose data has been acknowledged is not an error.
func (s *socket) flushOnce() (pending bool, discarded int) {
	if s.flushErr == nil {
		pending, discarded, s.flushErr = s.checkAcknowledged()
		s.flushErrAt = s.t.now()
	}
	if s.flushErr == nil {
		return pending, discarded
	}

	err := s.flushErr
	if !errors.Is(err, transport.ErrNotSupported) {
		err = s.c.explainEnd(err)
	}

	// A peer that closes gracefully resets any added socket that it has not attached yet. Such a reset looks like
	// a failure. Only the first socket shows that the close was graceful, and it may show that a little later. So
	// wait for 1/16 of the peer timeout before failing the connection.
	isRecent := s.t.now()-s.flushErrAt < s.t.id.PeerTimeout/checksPerTimeout
	if mayBeClosing := !s.isFirst() && errors.Is(err, transport.ErrPeerLost); mayBeClosing && isRecent {
		return true, discarded
	}

	s.c.fail("flush", err)
	s.c.undelivered = true
	return false, discarded
}

// checkAcknowledged does the work of flushOnce. err is how the connection has ended, if data is pending.
func (s *socket) checkAcknowledged() (pending bool, discarded int, err error) {
	pending = s.mayBeUnacknowledged()
	if s.needsFarewell {
		return s.advanceFarewell()
	}

	discarded, err = s.discardInput(readsPerDiscard, s.readRaw)
	if err == io.EOF {
		s.c.peerClosed = true // a Bye would have been discarded unseen

		// The peer's last segment acknowledges all that it has received, and may have arrived just now.
		pending = pending && s.mayBeUnacknowledged()
	}
	if !pending {
		return false, discarded, nil
	}
	return true, discarded, err
}

// mayBeUnacknowledged reports whether closing the socket now could lose a completed send. It sets
// s.needsFarewell if the kernel does not tell.
func (s *socket) mayBeUnacknowledged() bool {
	if s.c.released() || s.t.cfg.Acks == nil {
		return false
	}

	pending, err := s.t.cfg.Acks.Unacknowledged(s.fd)
	if err != nil {
		s.needsFarewell = true
	}
	if s.needsFarewell {
		return s.hasSent && !s.farewell.confirmed
	}
	return pending && s.hasSent // without a frame, the pending byte is the last one of the handshake
}

// readRaw is like readBytes, but does not decrypt.
func (s *socket) readRaw(b []byte) (int, error) { return readPlain(s.fd, b) }

// discardInput reads the socket until it is empty, but at most maxReads times, so that a fast sender
// cannot block the caller. It returns the number of bytes, and io.EOF if the peer has closed its end.
func (s *socket) discardInput(maxReads int, read readerFunc) (int, error) {
	total := 0
	for range maxReads {
		n, err := read(s.t.discardBuf[:])
		switch {
		case err == unix.EAGAIN:
			return total, nil
		case err != nil:
			return total, err
		case n == 0:
			return total, io.EOF
		}
		total += n
	}
	return total, nil
}
