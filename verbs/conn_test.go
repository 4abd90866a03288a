//go:build linux && cgo

package verbs

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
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
	text := make([]byte, lanes*controlSlotSize)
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
		sendRegion, _ := trs[0].Register(mem.Bytes(make([]byte, controlBufferSize)))
		require.NoError(t, far.PostRecv(transport.Request{Region: recvRegion, Off: lane * controlSlotSize, Len: controlSlotSize}))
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
			got := text[done[0].Peer.Lane*controlSlotSize:][:done[0].N]
			if done[0].Err != nil || string(got) != "the port is down" {
				t.Fatalf("peer received %q on lane %d, error %v", got, done[0].Peer.Lane, done[0].Err)
			}
			left--
		} else if err := trs[1].Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// stubConn is a control connection that implements only Close.
type stubConn struct{ transport.Conn }

func (stubConn) Close() error { return nil }

// TestLostAck covers a peer that closes as soon as it has all data, so that its final ACKs may be
// lost. After a graceful close, sends already posted to the QP succeed and the rest fail. If the
// peer is lost, all fail. The test needs no RDMA device.
func TestLostAck(t *testing.T) {
	for _, cause := range []error{transport.ErrPeerClosed, transport.ErrPeerLost} {
		c := &conn{t: &Transport{}, control: stubConn{}, posted: 2}
		for i := range 3 {
			*c.sends.at(i) = pending{Request: transport.Request{ID: uint64(i)}}
			c.sends.n++
		}
		c.fail("use", cause)
		var done [4]transport.Completion
		require.Equal(t, 3, c.t.done.Take(done[:]))
		for i, d := range done[:3] {
			assert.EqualValues(t, i, d.ID)
			if cause == transport.ErrPeerClosed && i < 2 {
				assert.NoError(t, d.Err)
			} else {
				assert.ErrorIs(t, d.Err, cause)
			}
		}
	}
}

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
