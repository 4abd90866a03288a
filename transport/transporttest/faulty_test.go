package transporttest_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
			trs := bare.Open(t, ranks)
			for i := range trs {
				trs[i] = wrap(trs[i])
			}
			return trs
		},
		Kill: func(tr transport.Transport) error {
			return bare.Kill(tr.(interface{ Unwrap() transport.Transport }).Unwrap())
		},
	}
}

// TestFaultyConformance runs the suite without faults and with the faults that the contract allows.
func TestFaultyConformance(t *testing.T) {
	for name, faults := range map[string]transporttest.Faults{
		"None":    {},
		"Allowed": {HoldPolls: 3, OneAtATime: true, SpuriousWaitEvery: 2},
	} {
		t.Run(name, func(t *testing.T) {
			transporttest.Run(t, wrappedConfig(func(tr transport.Transport) transport.Transport {
				return transporttest.Faulty(tr, faults)
			}))
		})
	}
}

// faultyPair connects a faulty rank 0 to an unmodified rank 1.
func faultyPair(t *testing.T, faults transporttest.Faults) (a, b transport.Transport, ac, bc transport.Conn) {
	ctx := context.Background()
	trs := wrappedConfig(func(tr transport.Transport) transport.Transport { return tr }).Open(t, 2)
	a, b = transporttest.Faulty(trs[0], faults), trs[1]
	t.Cleanup(func() { a.Close(); b.Close() })
	l, err := b.Listen(ctx)
	require.NoError(t, err)
	dialed := make(chan transport.Conn)
	go func() {
		c, _ := a.Dial(ctx, l.Addr(), transport.Peer{Rank: 1})
		dialed <- c
	}()
	bc, err = l.Accept(ctx)
	require.NoError(t, err)
	return a, b, <-dialed, bc
}

func TestFaultyHolds(t *testing.T) {
	a, _, ac, bc := faultyPair(t, transporttest.Faults{HoldPolls: 3, OneAtATime: true})
	for i := range 2 {
		require.NoError(t, errors.Join(bc.PostRecv(transport.Request{}), ac.PostSend(transport.Request{ID: uint64(i)})))
	}
	var done [4]transport.Completion
	for poll, want := range []int{0, 0, 0, 1, 1, 0} {
		n, err := a.Poll(done[:])
		if n != want || err != nil {
			t.Errorf("Poll %d returned %d, %v, want %d", poll, n, err, want)
		}
		if n == 1 && done[0].ID != uint64(poll-3) {
			t.Errorf("Poll %d returned ID %d", poll, done[0].ID)
		}
	}
}

func TestFaultyQueueFull(t *testing.T) {
	a, _, ac, _ := faultyPair(t, transporttest.Faults{QueueFullEvery: 3})
	for post := 1; post <= 9; post++ {
		err := ac.PostSend(transport.Request{})
		assert.Equal(t, post%3 == 0, errors.Is(err, transport.ErrQueueFull), "post %d: %v", post, err)
	}
	assert.NoError(t, a.Wait(context.Background()), "Wait after a full queue")
}

func TestFaultyLosesPeer(t *testing.T) {
	a, b, ac, bc := faultyPair(t, transporttest.Faults{LosePeerAt: 2})
	m, err := a.Register(mem.Bytes(make([]byte, 8)))
	require.NoError(t, err)
	for i := range 3 {
		require.NoError(t, ac.PostRecv(transport.Request{Region: m, Len: 8, ID: uint64(i)}))
	}
	for range 2 {
		require.NoError(t, bc.PostSend(transport.Request{}))
	}
	var done [8]transport.Completion
	for i := 0; i < 3; {
		n, err := a.Poll(done[:])
		require.NoError(t, err)
		for _, c := range done[:n] {
			if lost := errors.Is(c.Err, transport.ErrPeerLost); lost != (i > 0) || c.ID != uint64(i) {
				t.Errorf("completion %d: %+v", i, c)
			}
			i++
		}
	}
	assert.ErrorIs(t, ac.PostSend(transport.Request{}), transport.ErrPeerLost, "post on a lost connection")
	assert.ErrorIs(t, bc.PostSend(transport.Request{}), transport.ErrPeerClosed, "the peer's post")
	_, err = b.Poll(done[:])
	assert.NoError(t, err)
}
