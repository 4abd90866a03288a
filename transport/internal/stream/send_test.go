//go:build unix

package stream

import (
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// TestCloseReasonAfterUnreadMessage checks that a message without a matching receive does not hide
// the peer's reason for closing, wherever the read-ahead buffer ends.
func TestCloseReasonAfterUnreadMessage(t *testing.T) {
	const payload = 10
	stream := make([]byte, 2*wire.FrameSize+payload)
	wire.Frame{Kind: wire.Data, Len: payload}.Put(stream)
	wire.Frame{Kind: wire.Truncated}.Put(stream[wire.FrameSize+payload:])

	for buffered := range len(stream) {
		// The first bytes are in the read-ahead buffer, and the rest in the socket.
		fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
		require.NoError(t, err)
		ownFD, peerFD := fds[0], fds[1]
		_, err = unix.Write(peerFD, stream[buffered:])
		require.NoError(t, err)
		require.NoError(t, unix.Close(peerFD))

		c := connOn(&socket{t: &Transport{}, fd: ownFD, rx: receiver{buffered: stream[:buffered]}}, transport.Peer{})
		c.sendFailed(unix.EPIPE)
		require.True(t, c.released())
		require.ErrorIs(t, c.err, transport.ErrTruncated, "%d bytes buffered", buffered)
	}
}

// TestTruncationIsNoLoss checks a receiver that cannot tell the peer, because it is in the middle of a frame.
func TestTruncationIsNoLoss(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	require.NoError(t, err)
	defer unix.Close(fds[1])
	c := connOn(&socket{t: &Transport{}, fd: fds[0], tx: sender{sent: 1}}, transport.Peer{})
	defer c.release(nil)

	require.False(t, c.checkFits(&wire.Frame{Len: 1}, &pending{}))
	require.ErrorIs(t, c.err, transport.ErrTruncated)
	_, _, err = unix.Recvfrom(fds[1], make([]byte, 1), unix.MSG_DONTWAIT)
	require.ErrorIs(t, err, unix.EAGAIN)
}
