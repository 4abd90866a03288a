package p2p

import (
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// A peerTable creates the peers on first use, and lists those that a step has to look at.
type peerTable struct {
	cfg     *Config
	matcher *matcher
	gpus    *copier
	limits  limits

	byRank    []*peer // nil until used
	connected []*peer // the peers that have a connection, and this rank if it has been used
	active    []*peer // the peers that may be busy
	activity  uint64  // the sum of peer.activity
	closing   bool    // this rank receives no more messages
}

// get returns the peer of the given rank.
func (pt *peerTable) get(rank int) *peer {
	if p := pt.byRank[rank]; p != nil {
		return p
	}

	p := &peer{
		rank:       rank,
		credit:     credit{base: pt.limits.baseCredit()},
		eagerLimit: pt.limits.eager,
		gpus:       pt.gpus,
		inbox:      pt.matcher.inbox(rank),
	}
	if pt.closing {
		p.end.beginClosing()
	}
	p.out.id = sendID
	p.in.id = recvID
	pt.byRank[rank] = p
	if rank == pt.cfg.Rank {
		pt.connected = append(pt.connected, p)
	}
	return p
}

// beginClosing notes that this rank receives no more messages.
func (pt *peerTable) beginClosing() {
	pt.closing = true
	for _, p := range pt.byRank {
		if p != nil {
			p.end.beginClosing()
		}
	}
}

// activate makes the next step look at p.
func (pt *peerTable) activate(p *peer) {
	if !p.active {
		p.active = true
		pt.active = append(pt.active, p)
	}
}

// countActivity notes that p has made progress.
func (pt *peerTable) countActivity(p *peer) {
	p.activity++
	pt.activity++
}

// adopt makes conn the connection to p.
func (pt *peerTable) adopt(p *peer, conn transport.Conn) {
	p.conn = conn
	if c, ok := conn.(extension.LaneConn); ok && !p.route.bundles {
		p.lane = c.Lane()
	}
	if !p.route.local && p.lane == nil && pt.limits.extra > 0 {
		p.credit.shared = &pt.limits
	}
	close(p.established)

	pt.connected = append(pt.connected, p)
	pt.activate(p)
}
