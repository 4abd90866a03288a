//go:build unix

package stream

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// reserveAll reserves slots on new connections of t that have carried the given bytes, until one is refused or there
// are enough. It returns their number.
func reserveAll(test *testing.T, t *Transport, bytes int64, enough int) (int, error) {
	for reserved := 0; ; {
		c := connOn(&socket{t: t, fd: -1}, transport.Peer{})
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

func setProcessSocketLimit(t *testing.T, limit int64) {
	original := processSocketLimit
	processSocketLimit = func() int64 { return limit }
	t.Cleanup(func() {
		processSocketLimit = original
		require.Zero(t, addedSockets.Load(), "slots were not freed")
	})
}

func TestSocketsOfTransportAreBounded(t *testing.T) {
	setProcessSocketLimit(t, 10_000)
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
	setProcessSocketLimit(t, 300)

	first, _ := reserveAll(t, &Transport{}, 0, 1000)
	second, err := reserveAll(t, &Transport{}, 0, 1000)
	require.ErrorContains(t, err, "ulimit -n")
	require.Equal(t, 300, first+second)
}
