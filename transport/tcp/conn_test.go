//go:build unix

package tcp

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// TestCloseWithUnreadInput checks that completed sends are delivered even if the sender closes with
// unread input.
func TestCloseWithUnreadInput(t *testing.T) {
	leak.Check(t)
	trs := config(Config{Listen: "127.0.0.1"}).Open(t, 2)
	a, b := connect(t, trs[0], trs[1])

	send(t, trs[1], b, 100) // never received
	require.NoError(t, nextCompletion(t, trs[1]).Err)

	const n = 50_000
	send(t, trs[0], a, n)
	require.NoError(t, nextCompletion(t, trs[0]).Err)
	require.NoError(t, trs[0].Close())

	r, err := trs[1].Register(mem.Bytes(make([]byte, n)))
	require.NoError(t, err)
	require.NoError(t, b.PostRecv(transport.Request{Region: r, Len: n}))
	received := nextCompletion(t, trs[1])
	require.NoError(t, received.Err)
	require.Equal(t, n, received.N)
	trs[1].Close()
}

func TestListenAfterClose(t *testing.T) {
	leak.Check(t)
	tr := config(Config{Listen: "127.0.0.1"}).Open(t, 1)[0]
	tr.Close()

	_, err := tr.Listen(t.Context())
	assert.Error(t, err, "Listen succeeded on a closed transport")
}

// TestManyDialers checks that all ranks of a large job can dial one rank at once, even while idle
// connections count against the limit on handshakes.
func TestManyDialers(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const ranks = 200
	trs := config(Config{Listen: "127.0.0.1"}).Open(t, ranks)
	for _, tr := range trs {
		defer tr.Close()
	}
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(60*time.Second))
	defer cancel()

	l, err := trs[0].Listen(ctx)
	require.NoError(t, err)
	e, err := parseEndpoint(l.Addr())
	require.NoError(t, err)
	const idleConns = 64
	for range idleConns {
		nc, err := net.Dial("tcp", e.addrs()[0])
		require.NoError(t, err)
		defer nc.Close()
	}

	var all sync.WaitGroup
	all.Go(func() {
		for range ranks - 1 {
			if _, err := l.Accept(ctx); err != nil {
				t.Error(err)
				return
			}
		}
	})
	for rank := 1; rank < ranks; rank++ {
		all.Go(func() {
			_, err := trs[rank].Dial(ctx, l.Addr(), transport.Peer{Rank: 0})
			assert.NoError(t, err, "rank %d", rank)
		})
	}
	all.Wait()
}

// TestDeliveredBeforeFailedSend checks that a message sent before the peer closed is received even
// if a failing send detects the close first.
func TestDeliveredBeforeFailedSend(t *testing.T) {
	leak.Check(t)
	trs := config(Config{Listen: "127.0.0.1"}).Open(t, 2)
	defer trs[0].Close()
	defer trs[1].Close()
	a, b := connect(t, trs[0], trs[1])

	const seq = 5
	require.NoError(t, a.PostSend(transport.Request{Seq: seq}))
	require.NoError(t, nextCompletion(t, trs[0]).Err)
	a.Close()

	// Poll writes before it reads, so the send runs first.
	const recvID, sendID = 1, 2
	require.NoError(t, b.PostRecv(transport.Request{ID: recvID}))
	require.NoError(t, b.PostSend(transport.Request{ID: sendID}))
	for range 2 {
		done := nextCompletion(t, trs[1])
		if done.ID == recvID {
			assert.NoError(t, done.Err)
			assert.EqualValues(t, seq, done.Seq)
		}
	}
}
