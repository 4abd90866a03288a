package tcp

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Dial connects to the rank whose listener has the address addr. It tries that rank's IP addresses
// in order of preference and returns once the peer has accepted the connection or ctx is done.
func (t *Transport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	ep, err := parseEndpoint(addr)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%w: %w", transport.ErrInvalid, err))
	}
	candidates := ep.dialable(stream.HostID())
	if len(candidates) == 0 {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf(
			"%w: peer is on another host but listens on loopback only (%s); "+
				"set its Listen or Advertise address to one that this host can reach", transport.ErrPeerLost, addr))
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
