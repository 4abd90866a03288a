//go:build linux && cgo

package verbs

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// TestUnresponsivePeer checks that when a peer's QP stops responding while its process stays alive,
// only the connection to that peer fails.
func TestUnresponsivePeer(t *testing.T) {
	driver := New(Config{Control: tcp.New(tcp.Config{Listen: "127.0.0.1"})})
	testenv.Need(t, "rdma", driver.Check)
	var trs [3]*Transport
	for rank := range trs {
		tr, err := driver.Open(t.Context(), transport.Identity{Job: 1, Rank: rank, WorldSize: 3, PeerTimeout: time.Second})
		require.NoError(t, err)
		defer tr.Close()
		trs[rank] = tr.(*Transport)
	}
	near, far := [3]transport.Conn{}, [3]transport.Conn{}
	for rank := 1; rank < 3; rank++ {
		l, err := trs[rank].Listen(t.Context())
		require.NoError(t, err)
		accepted := make(chan error)
		go func() {
			far[rank], err = l.Accept(t.Context())
			accepted <- err
		}()
		var failed error
		near[rank], failed = trs[0].Dial(t.Context(), l.Addr(), transport.Peer{Rank: rank})
		require.NoError(t, errors.Join(failed, <-accepted))
	}
	// until polls all ranks until rank 0 has a completion or ok returns true.
	until := func(ok func() bool) (c transport.Completion) {
		t.Helper()
		for start := time.Now(); time.Since(start) < 10*time.Second; {
			for _, tr := range trs {
				var done [1]transport.Completion
				if n, err := tr.Poll(done[:]); err != nil {
					t.Fatal(err)
				} else if n > 0 && tr == trs[0] {
					return done[0]
				}
			}
			if ok != nil && ok() {
				return c
			}
		}
		t.Fatal("timed out while polling")
		return c
	}
	post := func(rank int, post func(transport.Request) error) {
		t.Helper()
		region, err := trs[rank].Register(mem.Bytes(make([]byte, 64)))
		require.NoError(t, err)
		t.Cleanup(func() { region.Close() })
		require.NoError(t, post(transport.Request{Region: region, Len: 64}))
	}

	for rank := 1; rank < 3; rank++ {
		post(rank, far[rank].PostRecv)
		until(func() bool { return near[rank].(*conn).numCredits > 0 })
	}
	silent := far[2].(*conn)
	silent.qp.Close()
	silent.qp, silent.established = nil, false

	post(0, near[2].PostSend)
	if c := until(nil); c.Peer.Rank != 2 || !errors.Is(c.Err, transport.ErrPeerLost) {
		t.Errorf("send to the unresponsive peer: got %+v, want ErrPeerLost", c)
	} else {
		t.Log(c.Err)
	}
	post(0, near[1].PostSend)
	if c := until(nil); c.Peer.Rank != 1 || c.Err != nil {
		t.Errorf("send to the healthy peer: got %+v, want success", c)
	}
}
