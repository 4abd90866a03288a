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
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// TestCloseWithUnreadInput checks that completed sends are delivered even if the sender closes with
// unread input.
func TestCloseWithUnreadInput(t *testing.T) {
	leak.Check(t)
	trs := config(Config{Listen: "127.0.0.1"}).Open(t, 2)
	a, b := connect(t, trs[0], trs[1])
	send := func(tr transport.Transport, c transport.Conn, n int) {
		t.Helper()
		r, err := tr.Register(mem.Bytes(make([]byte, n)))
		require.NoError(t, err)
		require.NoError(t, c.PostSend(transport.Request{Region: r, Len: n}))
		if c := nextCompletion(t, tr); c.Err != nil {
			t.Fatal(c.Err)
		}
	}
	send(trs[1], b, 100) // never received
	const n = 50_000
	send(trs[0], a, n)
	require.NoError(t, trs[0].Close())
	r, err := trs[1].Register(mem.Bytes(make([]byte, n)))
	require.NoError(t, err)
	require.NoError(t, b.PostRecv(transport.Request{Region: r, Len: n}))
	if c := nextCompletion(t, trs[1]); c.Err != nil || c.N != n {
		t.Fatalf("got %d bytes, %v", c.N, c.Err)
	}
	trs[1].Close()
}

func TestListenAfterClose(t *testing.T) {
	leak.Check(t)
	tr := config(Config{Listen: "127.0.0.1"}).Open(t, 1)[0]
	tr.Close()
	_, err := tr.Listen(t.Context())
	assert.Error(t, err, "Listen succeeded on a closed transport")
}

// connect opens one connection from a to b and returns both ends.
func connect(t *testing.T, a, b transport.Transport) (client, server transport.Conn) {
	t.Helper()
	l, err := b.Listen(t.Context())
	require.NoError(t, err)
	accepted := make(chan transport.Conn, 1)
	go func() {
		c, _ := l.Accept(t.Context())
		accepted <- c
	}()
	client, err = a.Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1})
	require.NoError(t, err)
	return client, <-accepted
}

// nextCompletion waits for one completion.
func nextCompletion(t *testing.T, tr transport.Transport) transport.Completion {
	t.Helper()
	var done [1]transport.Completion
	for {
		if n, err := tr.Poll(done[:]); n == 1 || err != nil {
			return done[0]
		}
		require.NoError(t, tr.Wait(t.Context()))
	}
}

// TestManyDialers checks that all ranks of a large job can dial one rank at once, even while idle
// connections occupy handshake slots.
func TestManyDialers(t *testing.T) {
	leak.Check(t)
	const ranks = 200
	trs := config(Config{Listen: "127.0.0.1"}).Open(t, ranks)
	for _, tr := range trs {
		defer tr.Close()
	}
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	l, err := trs[0].Listen(ctx)
	require.NoError(t, err)
	e, err := parseEndpoint(l.Addr())
	require.NoError(t, err)
	for range 64 {
		nc, err := net.Dial("tcp", e.addrs[0])
		require.NoError(t, err)
		defer nc.Close()
	}
	var all sync.WaitGroup
	all.Go(func() {
		for range trs[1:] {
			if _, err := l.Accept(ctx); err != nil {
				t.Error(err)
				return
			}
		}
	})
	for rank, tr := range trs[1:] {
		all.Go(func() {
			_, err := tr.Dial(ctx, l.Addr(), transport.Peer{Rank: 0})
			assert.NoError(t, err, "rank %d", rank+1)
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
	require.NoError(t, a.PostSend(transport.Request{Seq: 5}))
	if c := nextCompletion(t, trs[0]); c.Err != nil {
		t.Fatal(c.Err)
	}
	a.Close()
	require.NoError(t, b.PostRecv(transport.Request{ID: 1}))
	require.NoError(t, b.PostSend(transport.Request{ID: 2}))
	for range 2 {
		if c := nextCompletion(t, trs[1]); c.ID == 1 && (c.Err != nil || c.Seq != 5) {
			t.Errorf("got %+v, want a successful completion with Seq 5", c)
		}
	}
}
