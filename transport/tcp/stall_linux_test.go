package tcp

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// exceedsSocketBuffers is the size of a message that cannot be sent unless the peer reads it.
const exceedsSocketBuffers = 64 << 20

// shortPeerTimeout returns a peer timeout that a test can wait for. Since it also limits the time to
// connect, a busy machine needs more than whenIdle.
func shortPeerTimeout(whenIdle time.Duration) time.Duration {
	if testenv.Timed() {
		return whenIdle
	}
	return 3 * time.Second
}

// TestUnreachableHost checks that a partition causes ErrPeerLost while sending, while waiting for a
// reply, and while blocked on the peer's receive window.
func TestUnreachableHost(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}

	// Each function partitions the peer and leaves one request outstanding.
	for name, setup := range map[string]func(*testing.T, *remotePeer){
		"sending": func(t *testing.T, p *remotePeer) {
			p.partition(t)
			send(t, p.tr, p.conns[0], exceedsSocketBuffers)
		},
		"awaiting a reply": func(t *testing.T, p *remotePeer) {
			sendIntoPartition(t, p)
			require.NoError(t, p.conns[0].PostRecv(transport.Request{}))
		},
		"awaiting a reply on another connection": func(t *testing.T, p *remotePeer) {
			sendIntoPartition(t, p)
			require.NoError(t, p.conns[1].PostRecv(transport.Request{}))
		},
		"zero window": func(t *testing.T, p *remotePeer) {
			// Send for a second first, which fills the peer's receive buffer.
			send(t, p.tr, p.conns[0], exceedsSocketBuffers)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for ctx.Err() == nil {
				p.tr.Wait(ctx)
			}
			p.partition(t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			p := connectAcrossNetns(t)
			setup(t, p)

			watchdog := time.AfterFunc(testenv.TimeLimit(30*time.Second), func() { p.tr.Close() })
			defer watchdog.Stop()
			require.ErrorIs(t, nextCompletion(t, p.tr).Err, transport.ErrPeerLost)
		})
	}
}

// sendIntoPartition partitions p and sends an empty message on its first connection. The send
// completes because the kernel takes it, but is never acknowledged.
func sendIntoPartition(t *testing.T, p *remotePeer) {
	p.partition(t)
	send(t, p.tr, p.conns[0], 0)
	require.NoError(t, nextCompletion(t, p.tr).Err)
}

// TestBusyPeer checks that a healthy peer that stops reading is not declared lost.
func TestBusyPeer(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	peerTimeout := shortPeerTimeout(time.Second / 4)
	var trs [2]transport.Transport
	for rank := range trs {
		id := transport.Identity{Rank: rank, WorldSize: 2, PeerTimeout: peerTimeout}
		tr, err := New(Config{Listen: "127.0.0.1"}).Open(t.Context(), id)
		require.NoError(t, err)
		defer tr.Close()
		trs[rank] = tr
	}
	a, _ := connect(t, trs[0], trs[1])
	send(t, trs[0], a, exceedsSocketBuffers)

	// The send must stay outstanding for more than a peer timeout beyond probeGracePeriod.
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second+peerTimeout)
	defer cancel()
	for ctx.Err() == nil {
		trs[0].Wait(ctx)
		var done [1]transport.Completion
		n, err := trs[0].Poll(done[:])
		require.NoError(t, err)
		require.Zero(t, n, "the send completed with error %v", done[0].Err)
	}
}
