//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

func loopbackTCP() transport.Driver {
	return tcp.New(tcp.Config{Listen: "127.0.0.1"})
}

// connect dials peer, which listens on l, and returns both ends of the connection.
func connect(t *testing.T, dialer transport.Transport, l transport.Listener, peer transport.Peer) (dialed, accepted transport.Conn) {
	t.Helper()
	acceptErr := make(chan error, 1)
	go func() {
		var err error
		accepted, err = l.Accept(t.Context())
		acceptErr <- err
	}()

	dialed, err := dialer.Dial(t.Context(), l.Addr(), peer)
	require.NoError(t, err, "dial %+v", peer)
	require.NoError(t, <-acceptErr, "accept %+v", peer)
	return dialed, accepted
}

// nextCompletion waits for a completion of tr.
func nextCompletion(ctx context.Context, tr transport.Transport) (transport.Completion, error) {
	for {
		var done [1]transport.Completion
		n, err := tr.Poll(done[:])
		if n > 0 || err != nil {
			return done[0], err
		}
		if err := tr.Wait(ctx); err != nil {
			return transport.Completion{}, err
		}
	}
}

// TestCloseReasonReachesPeer checks that a failing connection sends its error to the peer. It needs
// no RDMA device: rank 0 has connections without QPs, and rank 1 only reads the control connections.
func TestCloseReasonReachesPeer(t *testing.T) {
	var controls [2]transport.Transport
	for rank := range controls {
		tr, err := loopbackTCP().Open(t.Context(), transport.Identity{Job: 1, Rank: rank, WorldSize: 2})
		require.NoError(t, err)
		defer tr.Close()
		controls[rank] = tr
	}
	listener, err := controls[1].Listen(t.Context())
	require.NoError(t, err)

	const numConns = 3
	received := make([]byte, numConns*topo.MaxControlMessage) // one buffer per connection
	recvRegion, err := controls[1].Register(mem.Bytes(received))
	require.NoError(t, err)

	var conns [numConns]*conn
	for index := range conns {
		near, far := connect(t, controls[0], listener, transport.Peer{Rank: 1, Index: index})
		require.NoError(t, far.PostRecv(transport.Request{Region: recvRegion, Off: index * topo.MaxControlMessage, Len: topo.MaxControlMessage}))

		sendRegion, err := controls[0].Register(mem.Bytes(make([]byte, controlBufferSize)))
		require.NoError(t, err)
		conns[index] = &conn{
			t:         &verbsTransport{control: controls[0]},
			control:   near,
			handshake: handshakeState{region: sendRegion},
		}
	}

	// A port failure affects all connections at once.
	const reason = "the port is down"
	for _, c := range conns {
		c.fail("use", errors.New(reason))
	}

	for range numConns {
		done, err := nextCompletion(t.Context(), controls[1])
		require.NoError(t, err)

		index := done.Peer.Index
		buf := received[index*topo.MaxControlMessage:]
		require.NoError(t, done.Err, "connection %d", index)
		require.Equal(t, reason, string(buf[:done.N]), "connection %d", index)
	}
}

// stubConn is a control connection that implements only Close.
type stubConn struct{ transport.Conn }

func (stubConn) Close() error { return nil }

// TestLostAck covers a peer that closes as soon as it has all data, so that its final ACKs may be
// lost. After a graceful close, sends already posted to the QP succeed and the rest fail. If the
// peer is lost, all fail. The test needs no RDMA device.
func TestLostAck(t *testing.T) {
	const queued, posted = 3, 2
	for _, cause := range []error{transport.ErrPeerClosed, transport.ErrPeerLost} {
		c := &conn{t: &verbsTransport{}, control: stubConn{}, posted: posted}
		for i := range queued {
			c.sends.Push().ID = uint64(i)
		}

		c.fail("use", cause)

		var done [queued + 1]transport.Completion // with room for one too many
		require.Equal(t, queued, c.t.done.Take(done[:]))
		for i, d := range done[:queued] {
			assert.EqualValues(t, i, d.ID)
			if cause == transport.ErrPeerClosed && i < posted {
				assert.NoError(t, d.Err)
			} else {
				assert.ErrorIs(t, d.Err, cause)
			}
		}
	}
}

// TestCloseDeliversBurst checks that no message is lost if the receiver learns of the sender's close
// while its CQ holds more completions than one poll takes.
func TestCloseDeliversBurst(t *testing.T) {
	p := newPair(t, Config{})
	sender, receiver := p.ranks[0], p.ranks[1]
	require.Greater(t, queueDepth, len(receiver.wcs))
	ends := p.connect(0)
	require.NoError(t, p.transfer(ends)) // completes the handshake

	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	send, recv := newRequest(t, sender), newRequest(t, receiver)
	for range queueDepth {
		require.NoError(t, ends[1].PostRecv(recv))
		require.NoError(t, ends[0].PostSend(send))
		require.NoError(t, awaitCompletion(ctx, sender))
	}
	require.NoError(t, ends[0].Close())

	// Report the close now, instead of whenever the control transport is next polled.
	receiver.mu.Lock()
	ends[1].(*conn).handleControl(&transport.Completion{Err: transport.ErrPeerClosed})
	receiver.mu.Unlock()

	for i := range queueDepth {
		require.NoError(t, awaitCompletion(ctx, receiver), "message %d", i)
	}
}

// TestErrorOutranksFlushes checks that a connection reports the request that has failed, and not one of
// those that were flushed because of it, whose completions may come first.
func TestErrorOutranksFlushes(t *testing.T) {
	p := newPair(t, Config{})
	ends := p.connect(0)
	require.NoError(t, p.transfer(ends)) // completes the handshake

	sender := []transport.Transport{p.ranks[0]}
	credits := &ends[0].(*conn).credits
	require.NoError(t, ends[1].PostRecv(newRequest(t, p.ranks[1])))
	defer ends[1].Close()
	pollUntil(t, sender, func() bool { return credits.Len() > 0 })

	credits.At(0).addr += 1 << 20 // outside the region
	require.NoError(t, ends[0].PostSend(newRequest(t, p.ranks[0])))
	done := pollUntil(t, sender, func() bool { return false })
	assert.ErrorContains(t, done.Err, "remote access error")
}

// TestUnresponsivePeer checks that when a peer's QP stops responding while its process stays alive,
// only the connection to that peer fails.
func TestUnresponsivePeer(t *testing.T) {
	const sender, healthy, unresponsive = 0, 1, 2
	driver := New(Config{Control: loopbackTCP()})
	testenv.Need(t, "rdma", driver.Check)

	ranks := make([]transport.Transport, 3)
	for rank := range ranks {
		id := transport.Identity{Job: 1, Rank: rank, WorldSize: len(ranks), PeerTimeout: time.Second}
		tr, err := driver.Open(t.Context(), id)
		require.NoError(t, err)
		defer tr.Close()
		ranks[rank] = tr
	}

	var near, far [3]transport.Conn // by peer: the sender's end, and the peer's
	peers := []int{healthy, unresponsive}
	for _, peer := range peers {
		listener, err := ranks[peer].Listen(t.Context())
		require.NoError(t, err)
		near[peer], far[peer] = connect(t, ranks[sender], listener, transport.Peer{Rank: peer})
	}

	// Give the sender a credit from each peer, so that its sends go to the QP at once.
	for _, peer := range peers {
		require.NoError(t, far[peer].PostRecv(newRequest(t, ranks[peer])))
		credits := &near[peer].(*conn).credits
		pollUntil(t, ranks, func() bool { return credits.Len() > 0 })
	}

	// Destroy one QP without telling anyone. Its control connection stays open.
	silent := far[unresponsive].(*conn)
	silent.qp.Close()
	silent.qp = nil
	silent.established = false

	sendTo := func(peer int) transport.Completion {
		require.NoError(t, near[peer].PostSend(newRequest(t, ranks[sender])))
		done := pollUntil(t, ranks, func() bool { return false }) // until the sender has a completion
		assert.Equal(t, peer, done.Peer.Rank)
		return done
	}

	failed := sendTo(unresponsive)
	assert.ErrorIs(t, failed.Err, transport.ErrPeerLost, "send to the unresponsive peer")
	t.Log(failed.Err)

	succeeded := sendTo(healthy)
	assert.NoError(t, succeeded.Err, "send to the healthy peer")
}

// newRequest returns a request for a small buffer that is registered with tr.
func newRequest(t *testing.T, tr transport.Transport) transport.Request {
	t.Helper()
	const size = 64
	region, err := tr.Register(mem.Bytes(make([]byte, size)))
	require.NoError(t, err)
	t.Cleanup(func() { region.Close() })
	return transport.Request{Region: region, Len: size}
}

// pollUntil polls all ranks until rank 0 has a completion, which it returns, or until stop returns true.
// It discards the completions of the other ranks.
func pollUntil(t *testing.T, ranks []transport.Transport, stop func() bool) transport.Completion {
	t.Helper()
	deadline := time.Now().Add(testenv.TimeLimit(10 * time.Second))
	for time.Now().Before(deadline) {
		for rank, tr := range ranks {
			var done [1]transport.Completion
			n, err := tr.Poll(done[:])
			require.NoError(t, err)
			if rank == 0 && n > 0 {
				return done[0]
			}
		}
		if stop() {
			return transport.Completion{}
		}
	}

	t.Fatal("timed out while polling")
	return transport.Completion{}
}
