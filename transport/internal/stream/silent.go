package stream

import (
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// looks is how often a Transport looks for silent peers in PeerTimeout. One is lost after looks-2 in a row.
const looks = 16

// patience is how long poll(2) may sleep, in milliseconds: for ever, unless it is time to look
// for silent peers before.
func (t *Transport) patience() int {
	if len(t.waiter.fds) == 1 || t.cfg.Owes == nil {
		return -1
	}
	return int(max(1, (t.id.PeerTimeout / looks).Milliseconds()))
}

// endSilent ends the connections whose peers acknowledge nothing of what is sent to them. Probes
// notice such a peer on idle connections only; on others the system would try for a quarter of an hour.
// That may be about bytes of a send that has completed, while this rank waits for the answer.
func (t *Transport) endSilent() {
	now := time.Now()
	if t.cfg.Owes == nil || now.Sub(t.asked) < t.id.PeerTimeout/looks {
		return
	}
	t.asked = now
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		switch {
		case c.fd < 0 || !t.awaits(c.peer.Rank) || !c.owes():
			c.silent, c.answers = time.Time{}, nil
		case c.silent.IsZero():
			c.silent = now
		case c.answers == nil && t.cfg.Probe != nil && now.Sub(c.silent) >= t.id.PeerTimeout/2:
			c.answers = t.cfg.Probe(c.fd, t.id.PeerTimeout/4)
		case now.Sub(c.silent) >= t.id.PeerTimeout*(looks-2)/looks: // it began before that look
			err := c.silence(now.Sub(c.silent).Round(time.Millisecond))
			for _, o := range t.conns {
				if o.peer.Rank == c.peer.Rank {
					o.fail("send", err)
				}
			}
		}
	}
}

// awaits says that a request to or from a rank has not completed, on any of its connections.
func (t *Transport) awaits(rank int) bool {
	return slices.ContainsFunc(t.conns, func(c *conn) bool { return c.peer.Rank == rank && c.sends.n+c.recvs.n > 0 })
}

// owes says that the peer has acknowledged nothing since the last look, and should have.
func (c *conn) owes() bool {
	acked, owes := c.t.cfg.Owes(c.fd)
	same := acked == c.acked
	c.acked = acked
	return owes && same
}

// silence is why a connection ended whose peer acknowledged nothing for so long.
func (c *conn) silence(long time.Duration) error {
	if c.answers != nil && c.answers.Load() {
		return fmt.Errorf("%w: its host answers short frames, but has acknowledged no data for %v: long ones do not get through; "+
			"make the MTU of this host's network as small as that of the tunnels on the way", transport.ErrPeerLost, long)
	}
	return fmt.Errorf("%w: it has acknowledged nothing for %v", transport.ErrPeerLost, long)
}
