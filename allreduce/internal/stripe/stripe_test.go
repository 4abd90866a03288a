//go:build unix

package stripe

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// connect returns both ends of a connection that is striped over three others.
func connect(t *testing.T) (sender, receiver *conn) {
	leak.Check(t)
	job := testenv.Rand(t).Uint64()
	open := func(rank int) (*Transport, transport.Listener) {
		tr, err := tcp.New(tcp.Config{Listen: "127.0.0.1"}).Open(t.Context(), transport.Identity{Job: job, Rank: rank, WorldSize: 2})
		require.NoError(t, err)
		t.Cleanup(func() { tr.Close() })
		l, err := tr.Listen(t.Context())
		require.NoError(t, err)
		return New(tr, l, 2, func(int) int { return 3 })
	}
	dialer, _ := open(0)
	_, l := open(1)

	accepted := make(chan transport.Conn, 1)
	go func() {
		c, _ := l.Accept(t.Context()) // Dial fails if this does
		accepted <- c
	}()
	dialed, err := dialer.Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1})
	require.NoError(t, err)
	return dialed.(*conn), (<-accepted).(*conn)
}

func register(t *testing.T, c *conn, b []byte) transport.MemoryRegion {
	region, err := c.t.Register(mem.Bytes(b))
	require.NoError(t, err)
	return region
}

// collect polls both ends until the second has n completions, and returns them.
func collect(t *testing.T, other, c *conn, n int) []transport.Completion {
	done := make([]transport.Completion, n)
	for got := 0; got < n; {
		_, err := other.t.Poll(make([]transport.Completion, 1))
		require.NoError(t, err)
		polled, err := c.t.Poll(done[got:])
		require.NoError(t, err)
		got += polled
	}
	return done
}

func TestOrder(t *testing.T) {
	sender, receiver := connect(t)
	sizes := []int{5 << 20, 0, 2*minPart - 1, 2 * minPart, 1, 3*minPart + 2, 100}
	out := make([]byte, 7<<20)
	in := make([]byte, len(out))
	rand.NewChaCha8([32]byte{}).Read(out)
	from, to := register(t, sender, out), register(t, receiver, in)

	off := 0
	var want []transport.Completion
	for i, size := range sizes {
		require.NoError(t, sender.PostSend(transport.Request{Region: from, Off: off, Len: size, Seq: uint32(i), Tag: 7}))
		require.NoError(t, receiver.PostRecv(transport.Request{Region: to, Off: off, Len: size, ID: uint64(i)}))
		want = append(want, transport.Completion{ID: uint64(i), Seq: uint32(i), Tag: 7, N: size})
		off += size
	}

	assert.Equal(t, want, collect(t, sender, receiver, len(sizes)))
	assert.True(t, bytes.Equal(out[:off], in[:off]), "wrong data")
	assert.Zero(t, in[off])
}

// TestAhead checks that requests pass those of a later Seq, but not those of their own.
func TestAhead(t *testing.T) {
	sender, receiver := connect(t)
	const large = 30 * minPart
	from, to := register(t, sender, make([]byte, large)), register(t, receiver, make([]byte, large))

	require.NoError(t, receiver.PostRecv(transport.Request{Seq: 3, Ahead: true, ID: 3}))
	require.NoError(t, sender.PostSend(transport.Request{Region: from, Len: large, Seq: 2, Ahead: true}))
	require.NoError(t, sender.PostSend(transport.Request{Seq: 2, Ahead: true}))
	require.NoError(t, sender.PostSend(transport.Request{Seq: 1}))
	require.NoError(t, receiver.PostRecv(transport.Request{Seq: 1}))
	assert.Equal(t, []transport.Completion{{Seq: 1}}, collect(t, sender, receiver, 1))

	require.NoError(t, receiver.PostRecv(transport.Request{Region: to, Len: large, Seq: 2, ID: 1}))
	require.NoError(t, receiver.PostRecv(transport.Request{Seq: 2, ID: 2}))
	assert.Equal(t, []transport.Completion{{ID: 1, Seq: 2, N: large}, {ID: 2, Seq: 2}}, collect(t, sender, receiver, 2))
}

// TestUnderlyingConnCloses checks that the loss of one underlying connection fails all requests, with
// the same error.
func TestUnderlyingConnCloses(t *testing.T) {
	sender, receiver := connect(t)
	region := register(t, receiver, make([]byte, 4*minPart))
	require.NoError(t, receiver.PostRecv(transport.Request{Region: region, Len: 1}))
	require.NoError(t, receiver.PostRecv(transport.Request{Region: region, Off: 1, Len: 3 * minPart}))

	require.NoError(t, sender.conns[0].Close())
	for _, done := range collect(t, sender, receiver, 2) {
		assert.ErrorIs(t, done.Err, transport.ErrPeerClosed)
	}
	assert.ErrorIs(t, receiver.PostSend(transport.Request{}), transport.ErrPeerClosed)
	assert.NoError(t, region.Close())
}
