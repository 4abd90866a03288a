package tcp

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// TestUnreachableHost checks that a partition causes ErrPeerLost while sending, while waiting for a
// reply, and while blocked on the peer's receive window.
func TestUnreachableHost(t *testing.T) {
	const long = 64 << 20
	awaiting := func(on int) func(t *testing.T, tr transport.Transport, c [2]transport.Conn, partition func()) {
		return func(t *testing.T, tr transport.Transport, c [2]transport.Conn, partition func()) {
			partition()
			send(t, tr, c[0], 0)
			if done := nextCompletion(t, tr); done.Err != nil {
				t.Fatal(done.Err)
			}
			require.NoError(t, c[on].PostRecv(transport.Request{}))
		}
	}
	for name, setup := range map[string]func(t *testing.T, tr transport.Transport, c [2]transport.Conn, partition func()){
		"sending": func(t *testing.T, tr transport.Transport, c [2]transport.Conn, partition func()) {
			partition()
			send(t, tr, c[0], long)
		},
		"awaiting a reply":                       awaiting(0),
		"awaiting a reply on another connection": awaiting(1),
		"zero window": func(t *testing.T, tr transport.Transport, c [2]transport.Conn, partition func()) {
			send(t, tr, c[0], long)
			full, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for full.Err() == nil {
				tr.Wait(full)
			}
			partition()
		},
	} {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			tr, c, partition := connectAcrossNetns(t)
			setup(t, tr, c, partition)
			watchdog := time.AfterFunc(30*time.Second, func() { tr.Close() })
			defer watchdog.Stop()
			if done := nextCompletion(t, tr); !errors.Is(done.Err, transport.ErrPeerLost) {
				t.Errorf("got %+v, want ErrPeerLost", done)
			}
		})
	}
}

// send posts a send of n bytes.
func send(t *testing.T, tr transport.Transport, c transport.Conn, n int) {
	t.Helper()
	r, err := tr.Register(mem.Bytes(make([]byte, n)))
	require.NoError(t, err)
	require.NoError(t, c.PostSend(transport.Request{Region: r, Len: n}))
}

// TestBusyPeer checks that a healthy peer that stops reading is not declared lost.
func TestBusyPeer(t *testing.T) {
	leak.Check(t)
	var trs [2]transport.Transport
	for rank := range trs {
		tr, err := New(Config{Listen: "127.0.0.1"}).Open(t.Context(),
			transport.Identity{Rank: rank, WorldSize: 2, PeerTimeout: time.Second / 4})
		require.NoError(t, err)
		defer tr.Close()
		trs[rank] = tr
	}
	a, _ := connect(t, trs[0], trs[1])
	send(t, trs[0], a, 64<<20)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		trs[0].Wait(ctx)
		var done [1]transport.Completion
		if k, err := trs[0].Poll(done[:]); k > 0 || err != nil {
			t.Fatal(done[0].Err, err)
		}
	}
}
