package inproc

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
)

// TestCloseDuringHandshake closes the acceptor after Accept has taken a request. The dialer has lost its peer,
// but its own transport is still open.
func TestCloseDuringHandshake(t *testing.T) {
	network := NewNetwork(Config{})
	dialer, err := network.Open(t.Context(), transport.Identity{Rank: 0, WorldSize: 2})
	require.NoError(t, err)
	defer dialer.Close()
	acceptor, err := network.Open(t.Context(), transport.Identity{Rank: 1, WorldSize: 2})
	require.NoError(t, err)
	l, err := acceptor.Listen(t.Context())
	require.NoError(t, err)

	require.NoError(t, acceptor.Close())
	_, _, err = l.(*listener).admit(dialRequest{from: dialer.(*inprocTransport)})
	assert.ErrorIs(t, err, transport.ErrPeerLost)
	assert.NotErrorIs(t, err, transport.ErrClosed)
}
