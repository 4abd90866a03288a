package tcp

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/seccomp"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// TestFlushWithoutKernelSupport repeats the tests of Flush on kernels that hide acknowledgments.
func TestFlushWithoutKernelSupport(t *testing.T) {
	for name, rules := range map[string][]seccomp.Rule{
		"no send queue": {seccomp.NoSendQueue},
		"no acks":       {seccomp.NoSendQueue, seccomp.NoTCPInfo},
		"zeros":         {seccomp.NoSendQueue.Silently(), seccomp.NoTCPInfo.Silently()},
	} {
		t.Run(name, func(t *testing.T) {
			seccomp.Run(t, rules, func(t *testing.T) {
				t.Run("late receiver", TestFlushNamesLateReceiver)
				t.Run("both ends", TestFlushOnBothEndsDoesNotDeadlock)
				t.Run("idle peer", TestFlushNeedsNoReceive)
				t.Run("closed peer", TestFlushAfterPeerHasClosed)
				t.Run("dead peer", TestFlushFailsIfReceiverDies)
				t.Run("several sockets", TestFlushCoversAllSockets)
			})
		})
	}
}

// forEachDirection runs test with the dialer and the acceptor as the sender, with and without encryption.
func forEachDirection(t *testing.T, test func(sender, receiver *tcpTransport, out, in transport.Conn)) {
	for _, ip := range []string{"127.0.0.1", "127.0.0.2"} {
		for sender := range 2 {
			trs, conns := pairAt(t, ip)
			test(trs[sender], trs[1-sender], conns[sender], conns[1-sender])
		}
	}
}

// requireMessage receives a message of n bytes.
func requireMessage(t *testing.T, tr *tcpTransport, c transport.Conn, n int) {
	r, err := tr.Register(mem.Bytes(make([]byte, n)))
	require.NoError(t, err)
	require.NoError(t, c.PostRecv(transport.Request{Region: r, Len: n}))

	received := nextCompletion(t, tr)
	require.NoError(t, received.Err)
	require.Equal(t, n, received.N)
}

func TestFlushNeedsNoReceive(t *testing.T) {
	forEachDirection(t, func(sender, receiver *tcpTransport, out, in transport.Conn) {
		send(t, sender, out, 100)
		require.NoError(t, nextCompletion(t, sender).Err)
		require.NoError(t, sender.Flush(t.Context()))
		sender.Kill()

		requireMessage(t, receiver, in, 100)
		require.NoError(t, receiver.Flush(t.Context()))
	})
}

func TestFlushAfterPeerHasClosed(t *testing.T) {
	forEachDirection(t, func(sender, receiver *tcpTransport, out, in transport.Conn) {
		send(t, sender, out, 100)
		require.NoError(t, nextCompletion(t, sender).Err)
		requireMessage(t, receiver, in, 100)
		send(t, receiver, in, 10_000) // which is never received
		require.NoError(t, nextCompletion(t, receiver).Err)
		receiver.Close()

		require.NoError(t, sender.Flush(t.Context()))
	})
}

func TestFlushFailsIfReceiverDies(t *testing.T) {
	forEachDirection(t, func(sender, receiver *tcpTransport, out, _ transport.Conn) {
		sendUnacknowledged(t, sender, out)
		receiver.Kill()

		require.ErrorIs(t, sender.Flush(t.Context()), transport.ErrPeerLost)
	})
}
