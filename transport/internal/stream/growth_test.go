//go:build unix

package stream

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// reserveAll reserves slots on new connections of t that have carried the given bytes, until one is refused or there
// are enough. It returns their number.
func reserveAll(test *testing.T, t *Transport, bytes int64, enough int) (int, error) {
	for reserved := 0; ; {
		c := connOn(&socket{t: t, fd: int(os.Stdout.Fd())}, transport.Peer{})
		c.growth.bytes = bytes
		test.Cleanup(c.endGrowth)

		for slot := 1; slot < wire.MaxSockets; slot++ {
			if reserved == enough {
				return reserved, nil
			}
			if err := c.reserveSlot(slot); err != nil {
				return reserved, err
			}
			reserved++
		}
	}
}

func setDescriptorLimit(t *testing.T, limit int) {
	original := descriptorLimit
	descriptorLimit = func() int { return limit }
	t.Cleanup(func() {
		descriptorLimit = original
		require.Zero(t, addedSockets.Load(), "slots were not freed")
	})
}

func TestSocketsOfTransportAreBounded(t *testing.T) {
	setDescriptorLimit(t, 10_000)
	tr := &Transport{bytes: 800}

	light, err := reserveAll(t, tr, 99, 1000)
	require.ErrorIs(t, err, errNoMoreSockets)
	require.Equal(t, 128, light)

	heavy, err := reserveAll(t, tr, 100, 1000)
	require.ErrorIs(t, err, errNoMoreSockets)
	require.Equal(t, 256, light+heavy)

	tr.SetSockets(wire.MaxSockets)
	_, err = reserveAll(t, tr, 0, 1000)
	require.NoError(t, err, "the user has asked for these")
}

func TestSocketsOfProcessAreBounded(t *testing.T) {
	setDescriptorLimit(t, 1200)

	first, _ := reserveAll(t, &Transport{}, 0, 1000)
	second, err := reserveAll(t, &Transport{}, 0, 1000)
	require.ErrorContains(t, err, "ulimit -n")
	require.Equal(t, 300, first+second)
}

func TestHalfOfDescriptorsStayFree(t *testing.T) {
	f, err := os.Open(os.DevNull)
	require.NoError(t, err)
	lowestFree := int(f.Fd())
	require.NoError(t, f.Close())

	setDescriptorLimit(t, 2*lowestFree+2)
	require.True(t, hasSpareDescriptors(int(os.Stdout.Fd())))
	setDescriptorLimit(t, 2*lowestFree)
	require.False(t, hasSpareDescriptors(int(os.Stdout.Fd())))
}

// unacknowledged is a kernel whose sockets always have unacknowledged bytes.
type unacknowledged struct{ Acks }

func (unacknowledged) Unacknowledged(int) (bool, error) { return true, nil }

// TestHandshakeIsNoData checks that Flush does not depend on a socket that the peer has closed before it was used.
func TestHandshakeIsNoData(t *testing.T) {
	s := &socket{t: &Transport{cfg: Config{Acks: unacknowledged{}}}}
	connOn(s, transport.Peer{})
	require.False(t, s.mayBeUnacknowledged())

	s.hasSent = true
	require.True(t, s.mayBeUnacknowledged())
}
