//go:build unix

package stream

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
)

func TestSuspensionIsNotAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := Open(Config{AckState: func(int) (uint64, bool) { return 0, true }}, transport.Identity{PeerTimeout: time.Minute})
		c := &conn{t: tr}
		c.sends.n = 1
		tr.conns = append(tr.conns, c)
		tr.failStalledPeers()
		time.Sleep(time.Hour) //nolint:forbidigo // advances the fake clock
		tr.failStalledPeers()
		require.True(t, c.stalled)
		require.Less(t, c.stalledFor, time.Minute/4)
	})
}
