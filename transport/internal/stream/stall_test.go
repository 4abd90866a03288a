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
		c.sends.n = 1 // only peers with outstanding requests are checked
		tr.conns = append(tr.conns, c)

		tr.failStalledPeers()
		time.Sleep(time.Hour) //nolint:forbidigo // advances the fake clock
		tr.failStalledPeers()

		require.True(t, c.stall.stalled)
		require.Less(t, c.stall.stalledFor, time.Minute/4)
	})
}
