package tcp

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/transport"
)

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
			t.Errorf("%+v", c)
		}
	}
}
