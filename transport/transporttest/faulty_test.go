package transporttest_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

// wrappedConfig returns a Config that applies wrap to inproc transports.
func wrappedConfig(wrap func(transport.Transport) transport.Transport) transporttest.Config {
	bare := transporttest.ForDriver(inproc.NewNetwork(inproc.Config{}))
	return transporttest.Config{
		Open: func(t testing.TB, ranks int) []transport.Transport {
			transports := bare.Open(t, ranks)
			for i := range transports {
				transports[i] = wrap(transports[i])
			}
			return transports
		},
		Kill: func(tr transport.Transport) error {
			wrapper := tr.(interface{ Unwrap() transport.Transport })
			return bare.Kill(wrapper.Unwrap())
		},
	}
}

// TestFaultyConformance runs the suite without faults and with the faults that the contract allows.
func TestFaultyConformance(t *testing.T) {
	testenv.Long(t)
	tests := map[string]transporttest.Faults{
		"None":    {},
		"Allowed": {HoldPolls: 3, OneAtATime: true, SpuriousWaitEvery: 2},
	}
	for name, faults := range tests {
		t.Run(name, func(t *testing.T) {
			transporttest.Run(t, wrappedConfig(func(tr transport.Transport) transport.Transport {
				return transporttest.Faulty(tr, faults)
			}))
		})
	}
}

// connEnd is a transport with one connection.
type connEnd struct {
	tr   transport.Transport
	conn transport.Conn
}

// faultyPair connects a faulty rank 0 to an unmodified rank 1.
func faultyPair(t *testing.T, faults transporttest.Faults) (faulty, peer connEnd) {
	ctx := context.Background()
	transports := transporttest.ForDriver(inproc.NewNetwork(inproc.Config{})).Open(t, 2)
	faulty.tr = transporttest.Faulty(transports[0], faults)
	peer.tr = transports[1]
	t.Cleanup(func() {
		faulty.tr.Close()
		peer.tr.Close()
	})

	listener, err := peer.tr.Listen(ctx)
	require.NoError(t, err)
	dialed := make(chan transport.Conn)
	go func() {
		conn, _ := faulty.tr.Dial(ctx, listener.Addr(), transport.Peer{Rank: 1})
		dialed <- conn
	}()
	peer.conn, err = listener.Accept(ctx)
	require.NoError(t, err)
	faulty.conn = <-dialed
	return faulty, peer
}

func TestFaultyHolds(t *testing.T) {
	const holdPolls = 3
	faulty, peer := faultyPair(t, transporttest.Faults{HoldPolls: holdPolls, OneAtATime: true})
	for id := range uint64(2) {
		require.NoError(t, peer.conn.PostRecv(transport.Request{}))
		require.NoError(t, faulty.conn.PostSend(transport.Request{ID: id}))
	}

	// Both sends have already finished. They are held for three polls and then returned one by one.
	var done [4]transport.Completion
	for poll, want := range []int{0, 0, 0, 1, 1, 0} {
		n, err := faulty.tr.Poll(done[:])
		if n != want || err != nil {
			t.Errorf("Poll %d returned %d, %v, want %d", poll, n, err, want)
		}
		if n == 1 && done[0].ID != uint64(poll-holdPolls) {
			t.Errorf("Poll %d returned ID %d", poll, done[0].ID)
		}
	}
}

func TestFaultyQueueFull(t *testing.T) {
	const every = 3
	faulty, _ := faultyPair(t, transporttest.Faults{QueueFullEvery: every})
	for post := 1; post <= 3*every; post++ {
		err := faulty.conn.PostSend(transport.Request{})
		if post%every == 0 {
			assert.ErrorIs(t, err, transport.ErrQueueFull, "post %d", post)
		} else {
			assert.NotErrorIs(t, err, transport.ErrQueueFull, "post %d", post)
		}
	}

	// No send can complete, so this returns only because the last post was rejected.
	assert.NoError(t, faulty.tr.Wait(context.Background()), "Wait after a full queue")
}

func TestFaultyLosesPeer(t *testing.T) {
	const recvs = 3
	faulty, peer := faultyPair(t, transporttest.Faults{LosePeerAt: 2})
	region, err := faulty.tr.Register(mem.Bytes(make([]byte, 8)))
	require.NoError(t, err)
	for id := range uint64(recvs) {
		require.NoError(t, faulty.conn.PostRecv(transport.Request{Region: region, Len: 8, ID: id}))
	}
	for range 2 {
		require.NoError(t, peer.conn.PostSend(transport.Request{}))
	}

	// The second receive fails although it has a message, and the third fails without one.
	var completions []transport.Completion
	var done [8]transport.Completion
	for len(completions) < recvs {
		n, err := faulty.tr.Poll(done[:])
		require.NoError(t, err)
		completions = append(completions, done[:n]...)
	}
	for i, c := range completions {
		lost := errors.Is(c.Err, transport.ErrPeerLost)
		wantLost := i > 0
		if lost != wantLost || c.ID != uint64(i) {
			t.Errorf("completion %d: %+v", i, c)
		}
	}

	assert.ErrorIs(t, faulty.conn.PostSend(transport.Request{}), transport.ErrPeerLost, "post on a lost connection")
	assert.ErrorIs(t, peer.conn.PostSend(transport.Request{}), transport.ErrPeerClosed, "the peer's post")
	_, err = peer.tr.Poll(done[:])
	assert.NoError(t, err)
}
