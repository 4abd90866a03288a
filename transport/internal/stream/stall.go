//go:build unix

package stream

import (
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// stallChecks is the number of stall checks per PeerTimeout. A peer is declared lost after
// stallChecks-2 consecutive intervals without progress.
const stallChecks = 16

// pollTimeout returns the poll(2) timeout in milliseconds: the stall check interval, or -1 if no
// check is needed.
func (t *Transport) pollTimeout() int {
	if len(t.waiter.fds) == 1 || t.cfg.AckState == nil {
		return -1
	}
	return int(max(1, (t.id.PeerTimeout / stallChecks).Milliseconds()))
}

// failStalledPeers fails all connections to peers that have stopped acknowledging data. TCP
// keepalive covers only idle connections; with data in flight, the kernel retransmits for about 15
// minutes. The unacknowledged data may belong to a completed send whose reply this rank is waiting
// for.
func (t *Transport) failStalledPeers() {
	now := time.Now()
	if t.cfg.AckState == nil || now.Sub(t.lastStallCheck) < t.id.PeerTimeout/stallChecks {
		return
	}
	// A longer gap means that this process or its host was suspended, which is not the peer's fault.
	elapsed := min(now.Sub(t.lastStallCheck), 2*(t.id.PeerTimeout/stallChecks))
	t.lastStallCheck = now
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		c.stalledFor += elapsed
		switch {
		case c.fd < 0 || !t.hasOutstanding(c.peer.Rank) || !c.checkStalled():
			c.stalled, c.reachable = false, nil
		case !c.stalled:
			c.stalled, c.stalledFor = true, 0
		case c.reachable == nil && t.cfg.Probe != nil && c.stalledFor >= t.id.PeerTimeout/2:
			c.reachable = t.cfg.Probe(c.fd, t.id.PeerTimeout/4)
		case c.stalledFor >= t.id.PeerTimeout/stallChecks*(stallChecks-2):
			// The margin allows for the stall starting before it was first observed.
			err := c.stallError(c.stalledFor.Round(time.Millisecond))
			for _, o := range t.conns {
				if o.peer.Rank == c.peer.Rank {
					o.fail("send", err)
				}
			}
		}
	}
}

// hasOutstanding reports whether any connection to rank has an incomplete request.
func (t *Transport) hasOutstanding(rank int) bool {
	return slices.ContainsFunc(t.conns, func(c *conn) bool { return c.peer.Rank == rank && c.busy() })
}

// checkStalled reports whether an acknowledgment is due and none has arrived since the last call.
func (c *conn) checkStalled() bool {
	acked, unacked := c.t.cfg.AckState(c.fd)
	same := acked == c.acked
	c.acked = acked
	return unacked && same
}

// stallError returns the error for a connection that has been stalled for d.
func (c *conn) stallError(d time.Duration) error {
	if c.reachable != nil && c.reachable.Load() {
		return fmt.Errorf("%w: no data acknowledged for %v although the host responds to small packets (MTU black hole); "+
			"lower this host's MTU to the path MTU, allowing for any tunnels", transport.ErrPeerLost, d)
	}
	return fmt.Errorf("%w: no data acknowledged for %v", transport.ErrPeerLost, d)
}
