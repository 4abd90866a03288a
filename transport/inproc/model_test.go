package inproc_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// wire models a link with a latency of 1 ms and a bandwidth of 1 byte/ns.
var wire = inproc.Config{Latency: time.Millisecond, Bandwidth: 1e9}

// transferTime returns how long n bytes take to arrive over an idle wire.
func transferTime(n int) time.Duration {
	return time.Duration(n)*time.Nanosecond + wire.Latency
}

// endpoint is one end of a connection with a registered buffer.
type endpoint struct {
	t      *testing.T
	tr     transport.Transport
	conn   transport.Conn
	buf    []byte
	region transport.MemoryRegion
}

// newEndpoint returns an unconnected endpoint with a buffer of size bytes.
func newEndpoint(t *testing.T, tr transport.Transport, size int) *endpoint {
	buf := make([]byte, size)
	region, err := tr.Register(mem.Bytes(buf))
	require.NoError(t, err)
	t.Cleanup(func() { tr.Close() })
	return &endpoint{t: t, tr: tr, buf: buf, region: region}
}

// connect connects two ranks of a new Network. Each has a buffer of size bytes.
func connect(t *testing.T, cfg inproc.Config, size int) (a, b *endpoint) {
	transports := open(t, cfg, 2)
	a = newEndpoint(t, transports[0], size)
	b = newEndpoint(t, transports[1], size)

	ctx := context.Background()
	listener, err := b.tr.Listen(ctx)
	require.NoError(t, err)

	dialed := make(chan transport.Conn)
	go func() {
		conn, _ := a.tr.Dial(ctx, listener.Addr(), transport.Peer{Rank: 1})
		dialed <- conn
	}()
	b.conn, err = listener.Accept(ctx)
	require.NoError(t, err)
	a.conn = <-dialed
	return a, b
}

// request returns a request for n bytes at off.
func (e *endpoint) request(off, n int) transport.Request {
	return transport.Request{Region: e.region, Off: off, Len: n, ID: uint64(off)}
}

// send posts a send of n bytes at off.
func (e *endpoint) send(off, n int) {
	e.t.Helper()
	require.NoError(e.t, e.conn.PostSend(e.request(off, n)))
}

// recv posts a receive of n bytes at off.
func (e *endpoint) recv(off, n int) {
	e.t.Helper()
	require.NoError(e.t, e.conn.PostRecv(e.request(off, n)))
}

// finish waits for n completions and returns their times. After an error it fails the test and
// returns early.
func (e *endpoint) finish(n int) []time.Time {
	var times []time.Time
	var done [8]transport.Completion
	for len(times) < n {
		polled, err := e.tr.Poll(done[:])
		for _, c := range done[:polled] {
			err = errors.Join(err, c.Err)
			times = append(times, time.Now())
		}

		if err == nil && polled == 0 {
			err = e.tr.Wait(context.Background())
		}
		if err != nil {
			e.t.Error(err)
			break
		}
	}
	return times
}

// runBoth runs both ends until each has n completions, and returns their times relative to start.
func runBoth(a, b *endpoint, n int, start time.Time) (atA, atB []time.Duration) {
	var wg sync.WaitGroup
	wg.Go(func() { atA = since(start, a.finish(n)) })
	wg.Go(func() { atB = since(start, b.finish(n)) })
	wg.Wait()
	return atA, atB
}

// since returns times relative to start.
func since(start time.Time, times []time.Time) []time.Duration {
	var elapsed []time.Duration
	for _, at := range times {
		elapsed = append(elapsed, at.Sub(start))
	}
	return elapsed
}

// advanceClock advances virtual time by d.
//
//nolint:forbidigo // virtual time in a synctest bubble
func advanceClock(d time.Duration) { time.Sleep(d) }

func wantTimes(t *testing.T, what string, got []time.Duration, want ...time.Duration) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: completions after %v, want %v", what, got, want)
	}
}

// TestModelOneWay checks that transmissions are serialized, but their latencies overlap.
func TestModelOneWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1 << 20
		a, b := connect(t, wire, 2*n)
		copy(a.buf, bytes.Repeat([]byte("ringo"), n/4))

		start := time.Now()
		a.send(0, n)
		a.send(n, n)
		b.recv(0, n)
		b.recv(n, n)
		atA, atB := runBoth(a, b, 2, start)

		wantTimes(t, "sender", atA, transferTime(n), transferTime(2*n))
		wantTimes(t, "receiver", atB, transferTime(n), transferTime(2*n))
		if !bytes.Equal(a.buf, b.buf) {
			t.Error("the bytes differ")
		}
	})
}

// TestModelFullDuplex checks that the two directions do not share their bandwidth.
func TestModelFullDuplex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1 << 20
		a, b := connect(t, wire, 2*n)

		start := time.Now()
		for _, e := range []*endpoint{a, b} {
			e.recv(n, n)
			e.send(0, n)
		}
		atA, atB := runBoth(a, b, 2, start)

		wantTimes(t, "rank 0", atA, transferTime(n), transferTime(n))
		wantTimes(t, "rank 1", atB, transferTime(n), transferTime(n))
	})
}

// TestModelLateReceive checks that a message that has already arrived completes on both sides at the
// moment its receive is posted.
func TestModelLateReceive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1000
		a, b := connect(t, wire, n)

		start := time.Now()
		a.send(0, n)
		advanceClock(time.Second)
		b.recv(0, n)
		atA, atB := runBoth(a, b, 1, start)

		wantTimes(t, "sender", atA, time.Second)
		wantTimes(t, "receiver", atB, time.Second)
	})
}

// TestModelIdleWire checks that idle time does not affect later transfers.
func TestModelIdleWire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1000
		a, b := connect(t, wire, n)

		for range 3 {
			start := time.Now()
			b.recv(0, n)
			a.send(0, n)
			_, atB := runBoth(a, b, 1, start)

			wantTimes(t, "receiver", atB, transferTime(n))
			advanceClock(time.Hour)
		}
	})
}

// TestModelSleeper checks that a sleeping end wakes on time when its peer posts and never polls.
func TestModelSleeper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			n         = 1000
			headStart = time.Millisecond / 2 // between the two posts; less than the latency
		)
		a, b := connect(t, wire, n)
		tests := []struct {
			sleeper, peer         *endpoint
			sleeperPost, peerPost func(off, n int)
			want                  time.Duration // from the peer's post until the sleeper wakes
		}{
			{sleeper: b, sleeperPost: b.recv, peer: a, peerPost: a.send, want: transferTime(n)},
			// The message is already in transit when the peer posts its receive.
			{sleeper: a, sleeperPost: a.send, peer: b, peerPost: b.recv, want: transferTime(n) - headStart},
		}

		for _, tt := range tests {
			tt.sleeperPost(0, n)
			woke := make(chan []time.Time, 1)
			go func() { woke <- tt.sleeper.finish(1) }()
			advanceClock(headStart)

			start := time.Now()
			tt.peerPost(0, n)
			advanceClock(time.Hour)

			wantTimes(t, "sleeper", since(start, <-woke), tt.want)
			tt.peer.finish(1)
		}
	})
}
