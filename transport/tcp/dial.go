package tcp

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Dial tries the addresses that addr lists, best first, until one answers.
func (t *Transport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	ep, err := parseEndpoint(addr)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%w: %w", transport.ErrInvalid, err))
	}
	candidates := ep.dialable(stream.HostID())
	if len(candidates) == 0 {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf(
			"%w: it listens on loopback only (%s) and is another host than this; give it a listen or advertise address that this host can reach", transport.ErrPeerLost, addr))
	}
	nc, err := t.dialParallel(ctx, preferResponsive(candidates), ep.socketID)
	if err == nil {
		var c transport.Conn
		if c, err = t.Connect(ctx, nc, peer); err == nil {
			return c, nil
		}
	}
	return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
}
