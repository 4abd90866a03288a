//go:build unix

package stream

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// A Pipe carries the messages of one connection in place of its socket, which then serves only to
// wake the peer and to detect its death. The Transport serializes all calls, and none may block.
type Pipe interface {
	// Send advances the transfer of b. It is called with the same arguments until it returns Done.
	Send(b []byte, seq, tag uint32) (Progress, error)
	// Recv advances the transfer of the next message into b. It is called with the same buffer
	// until it returns Done.
	Recv(b []byte) (Envelope, Progress, error)
	// Lane implements [extension.LaneConn].
	Lane() extension.MessageLane
	// RequestWakeup asks the peer to make the socket readable when Send or Recv, respectively, can
	// advance. It replaces the previous request.
	RequestWakeup(send, recv bool)
	// WakeupRequested reports whether the latest request still stands. The peer ends it before it
	// writes to the socket.
	WakeupRequested() bool
	// ReadSocket consumes the socket's input, including wakeups. Recv may do the same.
	ReadSocket()
	// Cancel abandons the current send and receive. The user may then overwrite their buffers. The peer will not
	// deliver a message that contains the new bytes, nor write to the receive buffer.
	Cancel()
	// Close reports cause to the peer and releases the pipe. A nil cause simulates a crash.
	Close(cause error)
}

// An Envelope describes a received message.
type Envelope struct {
	Seq, Tag uint32
	Len      int
}

// Progress is the outcome of one attempt to advance a transfer.
type Progress uint8

// Values of Progress.
const (
	Blocked  Progress = iota // the peer must act first
	Advanced                 // some work was done
	Done                     // the transfer is complete
)

// pollsPerLivenessCheck is the number of consecutive idle polls after which a pipe's socket is
// read, so that a caller that never sleeps also notices a dead peer.
const pollsPerLivenessCheck = 1 << 12

// progressPipe advances the requests of a connection that has a pipe. It reports whether any of them
// advanced or failed.
func (c *conn) progressPipe() (advanced bool) {
	c.idlePolls++
	if c.idlePolls%pollsPerLivenessCheck == 0 {
		c.pipe.ReadSocket()
	}

	sent, sendErr := c.sendOnPipe()
	received, recvErr := c.recvOnPipe()
	failed := sendErr != nil || recvErr != nil
	if !sent && !received && !failed {
		return false
	}

	if failed {
		c.failPipe(sendErr, recvErr, received)
	}
	c.idlePolls = 0
	return true
}

// failPipe fails the connection after an error in one or both directions. received reports whether
// a receive advanced in the same poll.
func (c *conn) failPipe(sendErr, recvErr error, received bool) {
	switch {
	case errors.Is(sendErr, transport.ErrFault):
		c.failMemoryFault("send")
	case errors.Is(recvErr, transport.ErrFault):
		c.failMemoryFault("recv")
	case recvErr != nil:
		c.fail("recv", recvErr)
	case received:
		// Deliver the messages that have arrived first. The send stays queued, so the next poll
		// tries it again.
	default:
		c.fail("send", sendErr)
	}
}

// sendOnPipe passes the queued sends to the pipe in order, until one does not complete.
func (c *conn) sendOnPipe() (advanced bool, err error) {
	for c.sends.Len() > 0 {
		p := c.sends.At(0)
		progress, err := c.pipe.Send(p.bytes(), p.Seq, p.Tag)
		if progress != Done {
			return advanced || progress == Advanced, err
		}
		advanced = true
		c.complete(&c.sends, 0, transport.Completion{Seq: p.Seq, Tag: p.Tag, N: p.Len})
	}
	return advanced, nil
}

// recvOnPipe is like sendOnPipe for receives.
func (c *conn) recvOnPipe() (advanced bool, err error) {
	for c.recvs.Len() > 0 {
		envelope, progress, err := c.pipe.Recv(c.recvs.At(0).bytes())
		if progress != Done {
			return advanced || progress == Advanced, err
		}
		advanced = true
		c.complete(&c.recvs, 0, transport.Completion{Seq: envelope.Seq, Tag: envelope.Tag, N: envelope.Len})
	}
	return advanced, nil
}

var _ extension.LaneConn = (*conn)(nil)

// Lane implements [extension.LaneConn]. Only a pipe has a lane.
func (c *conn) Lane() extension.MessageLane {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	if c.pipe == nil || c.err != nil {
		return nil
	}
	return c.pipe.Lane()
}

// requestWakeups prepares the pipes for a sleep and reports whether they are still idle. It polls
// after making the requests, and a peer checks for a request after it acts, so no wakeup is lost.
func (t *Transport) requestWakeups() (idle bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, c := range t.conns {
		if c.pipe != nil && c.busy() {
			c.pipe.RequestWakeup(c.sends.Len() > 0, c.recvs.Len() > 0)
		}
	}

	advanced := t.progress()
	if advanced || t.done.Ready() {
		return false
	}

	// A peer answers each request with only one wakeup byte, possibly for an event that lets nothing advance. The
	// progress call above may have read that byte from the socket. No second byte would follow, so sleeping could
	// last forever. Sleep only if every request still stands, because its byte is then still to come.
	for _, c := range t.conns {
		if c.pipe != nil && c.busy() && !c.pipe.WakeupRequested() {
			return false
		}
	}
	return true
}

// cancelWakeups undoes requestWakeups and reads the sockets that poll(2) has reported.
func (t *Transport) cancelWakeups() {
	t.mu.Lock()
	defer t.mu.Unlock()

	// polled has the sockets of some of t.conns in the same order, so one pass matches them.
	polled := t.waiter.sockets()
	for _, c := range t.conns {
		if c.pipe == nil {
			continue
		}
		c.pipe.RequestWakeup(false, false)

		wasPolled := len(polled) > 0 && int(polled[0].Fd) == c.first.fd
		if !wasPolled {
			continue
		}
		if polled[0].Revents != 0 {
			c.pipe.ReadSocket()
		}
		polled = polled[1:]
	}
}
