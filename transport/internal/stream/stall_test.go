//go:build unix

package stream

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
)

// TestSuspensionIsNotAStall checks that an hour between two checks, as after SIGSTOP, counts as little
// more than the usual interval.
func TestSuspensionIsNotAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		neverAcknowledges := func(int) (acked uint64, unacked bool) { return 0, true }
		tr := Open(Config{AckState: neverAcknowledges}, transport.Identity{PeerTimeout: time.Minute})
		c := &conn{t: tr}
		c.sends.Push() // only peers with outstanding requests are checked
		tr.conns = append(tr.conns, c)

		tr.failStalledPeers()
		time.Sleep(time.Hour) //nolint:forbidigo // advances the fake clock
		tr.failStalledPeers()

		require.True(t, c.stall.stalled)
		require.Less(t, c.stall.stalledFor, time.Minute/4)
	})
}

// TestStallTimeout checks when a peer is declared lost with the default timeout.
func TestStallTimeout(t *testing.T) {
	var acked uint64
	inFlight := false
	tr := Open(Config{AckState: func(int) (uint64, bool) { return acked, inFlight }}, transport.Identity{})
	c := &conn{t: tr}
	c.sends.Push()
	tr.conns = append(tr.conns, c)
	interval := tr.stallInterval()

	for range 10 * stallChecks {
		require.False(t, c.updateStall(interval), "a peer that has acknowledged everything")
	}

	inFlight = true
	for range 10 * stallChecks {
		acked++
		require.False(t, c.updateStall(interval), "a peer that acknowledges slowly")
	}

	// The last acknowledgment may have preceded its check by an interval.
	for silent := 2 * interval; silent < transport.DefaultPeerTimeout; silent += interval {
		require.False(t, c.updateStall(interval), "a peer that has been silent for at most %v", silent)
	}
	require.True(t, c.updateStall(interval))
	require.ErrorIs(t, c.stall.err(), transport.ErrPeerLost)
}
