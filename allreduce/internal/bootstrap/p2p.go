package bootstrap

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/transport"
)

// p2pTransport is a second instance of the message transport, for point-to-point operations. It has
// a job ID of its own and the address of the first (rule Groups of package transport), so each rank
// opens it on first use without telling the others.
type p2pTransport struct {
	mu        sync.Mutex
	connector *connector // nil until opened
	closed    bool
}

// OpenP2P opens the transport for point-to-point operations. Disconnect closes it.
func (m *Mesh) OpenP2P(ctx context.Context) (transport.Transport, error) {
	m.p2p.mu.Lock()
	defer m.p2p.mu.Unlock()
	if m.p2p.closed {
		return nil, transport.ErrClosed
	}
	id := m.identity
	id.Job = ^id.Job
	i := slices.IndexFunc(m.cfg.Drivers, func(d transport.Driver) bool { return d.Name() == m.links.messages })
	o, err := openDriver(ctx, m.cfg.Drivers[i], id)
	if err != nil {
		return nil, fmt.Errorf("open a transport for Send and Recv: %w", err)
	}
	m.setLocalRank(o.tr)
	c := newConnector(m)
	c.openTransport, c.lanes = o, 1
	m.p2p.connector = c
	return o.tr, nil
}

// ConnectP2P connects to peer on the transport from OpenP2P. It may be called concurrently for
// different peers.
func (m *Mesh) ConnectP2P(ctx context.Context, peer int) (transport.Conn, error) {
	ctx, cancel := m.Health.Await(ctx, peer) // a peer that leaves may never have listened
	defer cancel()
	c := m.p2p.connector
	if err := c.open(ctx, peer); err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return c.take([]int{peer})[peer][0], nil
}

// disconnect returns when the transport is closed, even if another goroutine is closing it.
func (p *p2pTransport) disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.connector != nil {
		p.connector.tr.Close()
	}
}
