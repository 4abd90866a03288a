package bootstrap

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// probeSize is the size in bytes of the first message on a connection. It equals the largest RDMA
// MTU, to detect paths that drop only large frames.
const probeSize = 4096

// A probe sends and receives one message on each of some connections.
type probe struct {
	conns      map[int][]transport.Conn // by rank and index
	exhaustive bool                     // go on after a connection has failed

	posted      bool
	outstanding map[int]int            // number of requests, by rank
	succeeded   map[transport.Peer]int // number of requests, by connection
	err         error                  // the first failure
}

func newProbe(conns map[int][]transport.Conn) *probe {
	return &probe{conns: conns, outstanding: map[int]int{}, succeeded: map[transport.Peer]int{}}
}

// post starts the requests. region has room for one message per connection, and one more.
func (p *probe) post(region transport.MemoryRegion) {
	record := func(peer int, err error) {
		if err == nil {
			p.outstanding[peer]++
		}
		p.err = cmp.Or(p.err, err)
	}

	// All sends read the first message of the region, and each receive writes one of the others.
	send := transport.Request{Region: region, Len: probeSize}
	recv := send
	for peer, conns := range p.conns {
		for _, conn := range conns {
			recv.Off += probeSize
			record(peer, conn.PostRecv(recv))
			record(peer, conn.PostSend(send))
		}
	}
	p.posted = true
}

// complete records the outcome of a request.
func (p *probe) complete(done *transport.Completion) {
	if done.Err == nil {
		p.succeeded[done.Peer]++
	}
	p.err = cmp.Or(p.err, done.Err)

	peer := done.Peer.Rank
	p.outstanding[peer]--
	if p.outstanding[peer] == 0 {
		delete(p.outstanding, peer)
	}
}

// finished reports whether there is nothing left to wait for.
func (p *probe) finished() bool {
	return len(p.outstanding) == 0 || (p.err != nil && !p.exhaustive)
}

// passed reports whether conn has both sent and received its message.
func (p *probe) passed(conn transport.Conn) bool { return p.succeeded[conn.Peer()] == 2 }

// survey probes all connections to peers, which must be open, and continues even if some fail. err is the first
// failure. reached has an entry for each NIC that has connections to other hosts, which is true if at least one
// of them works. reached is nil if the test messages could not be posted.
func (c *connector) survey(ctx context.Context, peers []int) (reached map[string]bool, err error) {
	p := newProbe(c.connsOf(peers))
	p.exhaustive = true
	err = c.runProbe(ctx, p)
	if !p.posted {
		return nil, err
	}

	reached = map[string]bool{}
	for peer, conns := range p.conns {
		c.surveyed[peer] = err == nil
		if c.members[peer].machine() == c.members[c.rank].machine() {
			continue // these messages may not even leave the NIC
		}
		for _, conn := range conns {
			if named, ok := conn.(extension.NICConn); ok {
				reached[named.NIC()] = reached[named.NIC()] || p.passed(conn)
			}
		}
	}
	return reached, err
}

// runProbe runs p and returns its first failure. Requests may then still be outstanding, so
// c.probeRegion stays registered until c is closed.
func (c *connector) runProbe(ctx context.Context, p *probe) error {
	messages := 1
	for _, conns := range p.conns {
		messages += len(conns)
	}
	var err error
	c.probeRegion, err = c.tr.Register(mem.Bytes(make([]byte, messages*probeSize)))
	if err != nil {
		return err
	}

	p.post(c.probeRegion)
	waitErr := c.awaitProbe(ctx, p)
	if err := cmp.Or(p.err, waitErr); err != nil {
		return err
	}
	return c.closeProbeRegion()
}

// awaitProbe polls until p has finished.
func (c *connector) awaitProbe(ctx context.Context, p *probe) error {
	completions := make([]transport.Completion, 16)
	for !p.finished() {
		n, err := c.tr.Poll(completions)
		if err != nil {
			return err
		}
		for i := range n {
			p.complete(&completions[i])
		}
		if n > 0 {
			continue
		}

		if err := c.tr.Wait(ctx); err != nil {
			// The silent peers may be blocked on a third rank.
			silent := slices.Sorted(maps.Keys(p.outstanding))
			return attributeTimeout(ctx, c.health, health.PublishTimeout, silent, "", err)
		}
	}
	return nil
}

// close releases what a failed probe has left behind. The connections must be closed.
func (c *connector) close() error {
	// A region cannot be closed before the completions of its requests have been polled.
	if c.probeRegion != nil {
		drain(c.tr)
	}
	return c.closeProbeRegion()
}

func (c *connector) closeProbeRegion() error {
	if c.probeRegion == nil {
		return nil
	}
	region := c.probeRegion
	c.probeRegion = nil
	return region.Close()
}
