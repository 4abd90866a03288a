package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/transport"
)

// p2pTransports holds second instances of the group's transports, for point-to-point operations. A second
// instance has its own job ID, but listens at the same address as the first (see the rule Groups in package
// transport). The peers thus know its address already, and a rank can open it on first use without telling
// them.
type p2pTransports struct {
	mu     sync.Mutex
	open   []openTransport
	closed bool
}

// P2PTransport returns the name of the transport for point-to-point operations with peer.
func (cs *Connections) P2PTransport(peer int) string {
	if cs.Local != nil && slices.Contains(cs.Local.Ranks, peer) {
		return cs.links.memory
	}
	return cs.links.messages
}

// OpenP2P opens the named transport for point-to-point operations. Disconnect closes it.
func (cs *Connections) OpenP2P(ctx context.Context, name string) (transport.Transport, transport.Listener, error) {
	cs.p2p.mu.Lock()
	defer cs.p2p.mu.Unlock()
	if cs.p2p.closed {
		return nil, nil, transport.ErrClosed
	}

	job := ^cs.identity.Job // differs from that of the collectives, and is the same on all ranks
	o, err := cs.openInstance(ctx, name, job)
	if err != nil {
		return nil, nil, fmt.Errorf("open a transport for Send and Recv: %w", err)
	}
	cs.p2p.open = append(cs.p2p.open, o)
	return o.tr, o.listener, nil
}

// DialP2P connects to peer on tr, the result of OpenP2P for that rank. It is safe for concurrent use.
func (cs *Connections) DialP2P(ctx context.Context, tr transport.Transport, peer transport.Peer) (transport.Conn, error) {
	member := &cs.members[peer.Rank]
	addr := member.endpoint(cs.P2PTransport(peer.Rank)).Addr
	conn, err := dialAvoiding(ctx, tr, addr, peer, cs.avoided)
	if err != nil {
		return nil, connectError(cs.Health, peer.Rank, err)
	}
	return conn, nil
}

// Signal asks peer, through the control channel, to let its point-to-point engine handle the connection with
// this rank; see membership.Generation.Signal.
func (cs *Connections) Signal(ctx context.Context, peer int, closing bool) error {
	err := cs.Generation.Signal(ctx, peer, closing)
	if !errors.Is(err, transport.ErrPeerClosed) {
		return err
	}

	// The peer no longer accepts signals, which does not show whether it has closed the group or crashed. Report
	// that in the same way as a refused connection.
	refusal := fmt.Errorf("%w: it no longer accepts connections", transport.ErrPeerLost)
	return connectError(cs.Health, peer, &transport.OpError{Transport: cs.P2PTransport(peer), Op: "dial", Peer: peer, Err: refusal})
}

// socketsInUse returns the largest number of sockets on which one of the transports sends to a peer.
func (p *p2pTransports) socketsInUse() int {
	p.mu.Lock()
	defer p.mu.Unlock()

	most := 1
	for _, o := range p.open {
		most = max(most, socketsInUse(o.tr))
	}
	return most
}

// disconnect returns when the transports are closed, even if another goroutine is closing them.
func (p *p2pTransports) disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, o := range p.open {
		o.tr.Close()
	}
}

// close frees the transports after disconnect.
func (p *p2pTransports) close() error {
	var err error
	for _, o := range p.open {
		err = errors.Join(err, o.close())
	}
	return err
}
