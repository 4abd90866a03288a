package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/transport"
)

// p2pTransport holds second instances of the group's transports, for point-to-point operations. Each
// has a job ID of its own and the address of the first (rule Groups of package transport), so a rank
// opens it on first use without telling the others.
type p2pTransport struct {
	mu         sync.Mutex
	connectors map[string]*connector // by transport name
	closed     bool
}

// P2PTransport returns the name of the transport for point-to-point operations with peer.
func (m *Mesh) P2PTransport(peer int) string {
	if m.Local != nil && slices.Contains(m.Local.Ranks, peer) {
		return m.links.memory
	}
	return m.links.messages
}

// OpenP2P opens the named transport for point-to-point operations. Disconnect closes it.
func (m *Mesh) OpenP2P(ctx context.Context, name string) (transport.Transport, error) {
	m.p2p.mu.Lock()
	defer m.p2p.mu.Unlock()
	if m.p2p.closed {
		return nil, transport.ErrClosed
	}

	id := m.identity
	id.Job = ^id.Job // differs from that of the collectives, and is the same on all ranks
	i := slices.IndexFunc(m.cfg.Drivers, func(d transport.Driver) bool { return d.Name() == name })
	o, err := openDriver(ctx, m.cfg.Drivers[i], id)
	if err != nil {
		return nil, fmt.Errorf("open a transport for Send and Recv: %w", err)
	}
	m.setHost(o.tr)
	m.assignNIC(o.tr)

	c := newConnector(m)
	c.openTransport = o
	c.lanes = 1
	c.addr = func(rank int) string { return m.members[rank].endpoint(name).Addr }
	if m.p2p.connectors == nil {
		m.p2p.connectors = map[string]*connector{}
	}
	m.p2p.connectors[name] = c
	return o.tr, nil
}

// ConnectP2P connects to peer on the transport from OpenP2P. It may be called concurrently for
// different peers.
func (m *Mesh) ConnectP2P(ctx context.Context, peer int) (transport.Conn, error) {
	ctx, cancel := m.Health.Await(ctx, peer) // a peer that leaves may never have listened
	defer cancel()

	m.p2p.mu.Lock()
	c := m.p2p.connectors[m.P2PTransport(peer)]
	m.p2p.mu.Unlock()

	if err := c.open(ctx, peer); err != nil {
		if cause := context.Cause(ctx); cause != nil { // such as the peer's departure
			return nil, cause
		}
		return nil, err
	}
	lanes := c.take([]int{peer})[peer]
	return lanes[0], nil
}

// disconnect returns when the transports are closed, even if another goroutine is closing them.
func (p *p2pTransport) disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.connectors {
		c.tr.Close()
	}
}

// close frees the transports after disconnect.
func (p *p2pTransport) close() error {
	var err error
	for _, c := range p.connectors {
		err = errors.Join(err, c.close())
	}
	return err
}
