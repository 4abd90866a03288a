package tcp

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/leak"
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
