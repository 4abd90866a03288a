//go:build unix

package stream

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// stallChecks is the number of stall checks per PeerTimeout. A peer is declared lost after
// stallChecks-2 consecutive intervals without progress. The margin allows for the stall starting
// before it was first observed.
const stallChecks = 16

// stallState tracks whether the peer of a connection acknowledges data. Each check moves it on:
//
//	healthy -- no acknowledgment --> stalled -- PeerTimeout/2 --> probed -- 14/16 PeerTimeout --> lost
//	   ^                                |                           |
//	   +--- an acknowledgment arrives, or no request needs the peer +
//
// The probe only improves the error message.
type stallState struct {
	acked      uint64        // last count returned by Config.AckState
	stalled    bool          // an acknowledgment is overdue
	stalledFor time.Duration // running time since the stall was first observed
	reachable  *atomic.Bool  // result of Config.Probe, or nil if not probed
}

// err returns the error for a connection whose peer is lost.
func (s *stallState) err() error {
	d := s.stalledFor.Round(time.Millisecond)
	if s.reachable != nil && s.reachable.Load() {
		return fmt.Errorf("%w: no data acknowledged for %v although the host responds to small packets (MTU black hole); "+
			"lower this host's MTU to the path MTU, allowing for any tunnels", transport.ErrPeerLost, d)
	}
	return fmt.Errorf("%w: no data acknowledged for %v", transport.ErrPeerLost, d)
}

// stallInterval returns the time between stall checks.
func (t *Transport) stallInterval() time.Duration { return t.id.PeerTimeout / stallChecks }

// pollTimeout returns the poll(2) timeout in milliseconds: the stall check interval, or -1 if no
// check is needed.
func (t *Transport) pollTimeout() int {
	if len(t.waiter.sockets()) == 0 || t.cfg.AckState == nil {
		return -1
	}
	return int(max(1, t.stallInterval().Milliseconds()))
}

// failStalledPeers fails all connections to peers that have stopped acknowledging data. TCP
// keepalive covers only idle connections; with data in flight, the kernel retransmits for about 15
// minutes.
func (t *Transport) failStalledPeers() {
	if t.cfg.AckState == nil {
		return
	}
	now := time.Now()
	elapsed := now.Sub(t.lastStallCheck)
	if elapsed < t.stallInterval() {
		return
	}
	t.lastStallCheck = now
	// A longer gap means that this process or its host was suspended, which is not the peer's fault.
	elapsed = min(elapsed, 2*t.stallInterval())

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		if lost := c.updateStall(elapsed); lost {
			t.failPeer(c.peer.Rank, c.stall.err())
		}
	}
}

// VisitSockets calls visit with the descriptor of each open connection, while it holds the transport's lock.
func (t *Transport) VisitSockets(visit func(fd int)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		if c.err == nil {
			visit(c.fd)
		}
	}
}

// failPeer fails all connections to rank. The caller must hold t.mu.
func (t *Transport) failPeer(rank int, err error) {
	for _, c := range t.conns {
		if c.peer.Rank == rank {
			c.fail("send", err)
		}
	}
}

// hasOutstanding reports whether any connection to rank has an incomplete request.
func (t *Transport) hasOutstanding(rank int) bool {
	return slices.ContainsFunc(t.conns, func(c *conn) bool { return c.peer.Rank == rank && c.busy() })
}

// updateStall makes one transition of c.stall, elapsed after the previous one, and reports whether the
// peer is lost.
func (c *conn) updateStall(elapsed time.Duration) (lost bool) {
	s := &c.stall
	s.stalledFor += elapsed // meaningful only while s.stalled; a new stall resets it below

	if overdue := c.sampleAcks(); !overdue {
		s.stalled = false
		s.reachable = nil
		return false
	}
	if !s.stalled {
		s.stalled = true
		s.stalledFor = 0
		return false
	}

	timeout := c.t.id.PeerTimeout
	canProbe := s.reachable == nil && c.t.cfg.Probe != nil
	if canProbe && s.stalledFor >= timeout/2 {
		// The probe ends by 3/4 of the timeout, and so before its result is needed at 14/16.
		s.reachable = c.t.cfg.Probe(c.fd, timeout/4)
		return false
	}
	return s.stalledFor >= (stallChecks-2)*c.t.stallInterval()
}

// sampleAcks reports whether this rank depends on an acknowledgment, and none has arrived since the
// previous sample.
func (c *conn) sampleAcks() (overdue bool) {
	// Requests on other connections count too. The unacknowledged data may belong to a completed send
	// whose reply this rank is waiting for.
	flushing := c.t.flushing && !c.farewell.confirmed
	needsPeer := flushing || c.t.hasOutstanding(c.peer.Rank)
	if c.released() || !needsPeer {
		return false
	}

	acked, unacked := c.t.cfg.AckState(c.fd)
	advanced := acked != c.stall.acked
	c.stall.acked = acked
	return unacked && !advanced
}
