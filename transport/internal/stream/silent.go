package stream

import (
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// stallChecks is how often a Transport looks for silent peers in PeerTimeout. One is lost after looks-2 in a row.
const stallChecks = 16

// pollTimeout is how long poll(2) may sleep, in milliseconds: for ever, unless it is time to look
// for silent peers before.
func (t *Transport) pollTimeout() int {
	if len(t.waiter.fds) == 1 || t.cfg.AckState == nil {
		return -1
	}
	return int(max(1, (t.id.PeerTimeout / stallChecks).Milliseconds()))
}

// failStalledPeers ends the connections whose peers acknowledge nothing of what is sent to them. Probes
// notice such a peer on idle connections only; on others the system would try for a quarter of an hour.
// That may be about bytes of a send that has completed, while this rank waits for the answer.
func (t *Transport) failStalledPeers() {
	now := time.Now()
	if t.cfg.AckState == nil || now.Sub(t.lastStallCheck) < t.id.PeerTimeout/stallChecks {
		return
	}
	t.lastStallCheck = now
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		switch {
		case c.fd < 0 || !t.hasOutstanding(c.peer.Rank) || !c.checkStalled():
			c.stalledSince, c.reachable = time.Time{}, nil
		case c.stalledSince.IsZero():
			c.stalledSince = now
		case c.reachable == nil && t.cfg.Probe != nil && now.Sub(c.stalledSince) >= t.id.PeerTimeout/2:
			c.reachable = t.cfg.Probe(c.fd, t.id.PeerTimeout/4)
		case now.Sub(c.stalledSince) >= t.id.PeerTimeout*(stallChecks-2)/stallChecks: // it began before that look
			err := c.stallError(now.Sub(c.stalledSince).Round(time.Millisecond))
			for _, o := range t.conns {
				if o.peer.Rank == c.peer.Rank {
					o.fail("send", err)
				}
			}
		}
	}
}

// hasOutstanding says that a request to or from a rank has not completed, on any of its connections.
func (t *Transport) hasOutstanding(rank int) bool {
	return slices.ContainsFunc(t.conns, func(c *conn) bool { return c.peer.Rank == rank && c.sends.n+c.recvs.n > 0 })
}

// checkStalled says that the peer has acknowledged nothing since the last look, and should have.
func (c *conn) checkStalled() bool {
	acked, unacked := c.t.cfg.AckState(c.fd)
	same := acked == c.acked
	c.acked = acked
	return unacked && same
}

// stallError is why a connection ended whose peer acknowledged nothing for so long.
func (c *conn) stallError(d time.Duration) error {
	if c.reachable != nil && c.reachable.Load() {
		return fmt.Errorf("%w: its host answers short frames, but has acknowledged no data for %v: long ones do not get through; "+
			"make the MTU of this host's network as small as that of the tunnels on the way", transport.ErrPeerLost, d)
	}
	return fmt.Errorf("%w: it has acknowledged nothing for %v", transport.ErrPeerLost, d)
}
