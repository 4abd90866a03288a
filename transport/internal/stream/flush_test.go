//go:build unix

package stream

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
)

// resetDuringFlush returns an added socket that the peer has just reset. The first socket of its connection has not
// shown yet whether the peer is closing.
func resetDuringFlush() *socket {
	t := &Transport{id: transport.Identity{PeerTimeout: 10 * time.Second}, opened: time.Now()}
	c := connOn(&socket{t: t, fd: -1}, transport.Peer{})
	added := &socket{t: t, c: c, fd: -1, slot: 1, flushErr: syscall.ECONNRESET}
	c.sockets = append(c.sockets, added)
	return added
}

// A peer that closes resets the sockets that it has yet to attach, possibly before its Bye arrives.
func TestResetOfAddedSocketAwaitsClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := resetDuringFlush()
		pending, _ := s.flushOnce()
		require.True(t, pending)
		require.NoError(t, s.c.err)

		s.c.peerClosed = true
		s.flushOnce()
		assert.ErrorIs(t, s.c.err, transport.ErrPeerClosed)
	})
}

func TestResetOfAddedSocketWithoutCloseIsLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := resetDuringFlush()
		<-time.After(s.t.id.PeerTimeout / checksPerTimeout)

		s.flushOnce()
		assert.ErrorIs(t, s.c.err, transport.ErrPeerLost)
		assert.True(t, s.c.undelivered)
	})
}
