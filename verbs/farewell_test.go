//go:build linux && cgo

package verbs

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// TestCloseReasonReachesPeer checks that a failing connection sends its error to the peer. It needs
// no RDMA device.
func TestCloseReasonReachesPeer(t *testing.T) {
	var trs [2]transport.Transport
	for rank := range trs {
		tr, err := tcp.New(tcp.Config{Listen: "127.0.0.1"}).Open(t.Context(), transport.Identity{Job: 1, Rank: rank, WorldSize: 2})
		require.NoError(t, err)
		defer tr.Close()
		trs[rank] = tr
	}
	l, err := trs[1].Listen(t.Context())
	require.NoError(t, err)
	const lanes = 3
	text := make([]byte, lanes*maxCloseReason)
	recvRegion, _ := trs[1].Register(mem.Bytes(text))
	var ends [lanes]*conn
	for lane := range ends {
		accepted := make(chan transport.Conn, 1)
		go func() {
			c, _ := l.Accept(t.Context())
			accepted <- c
		}()
		near, err := trs[0].Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1, Lane: lane})
		require.NoError(t, err)
		far := <-accepted
		sendRegion, _ := trs[0].Register(mem.Bytes(make([]byte, 4*qpInfoSize+2*maxCloseReason)))
		require.NoError(t, far.PostRecv(transport.Request{Region: recvRegion, Off: lane * maxCloseReason, Len: maxCloseReason}))
		ends[lane] = &conn{t: &Transport{control: trs[0]}, control: near, handshake: handshakeState{region: sendRegion}}
	}
	for _, c := range ends { // a port failure affects all connections at once
		c.fail("use", errors.New("the port is down"))
	}
	for left := lanes; left > 0; {
		var done [1]transport.Completion
		if n, err := trs[1].Poll(done[:]); err != nil {
			t.Fatal(err)
		} else if n == 1 {
			got := text[done[0].Peer.Lane*maxCloseReason:][:done[0].N]
			if done[0].Err != nil || string(got) != "the port is down" {
				t.Fatalf("peer received %q on lane %d, error %v", got, done[0].Peer.Lane, done[0].Err)
			}
			left--
		} else if err := trs[1].Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
