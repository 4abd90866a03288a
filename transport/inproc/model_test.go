package inproc_test

import (
	"bytes"
	"context"
	"errors"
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

// endpoint is one end of a connection with a registered buffer.
type endpoint struct {
	t      *testing.T
	tr     transport.Transport
	conn   transport.Conn
	b      []byte
	region transport.MemoryRegion
}

// connect connects two ranks of a new Network.
func connect(t *testing.T, cfg inproc.Config, bytes int) (a, b *endpoint) {
	trs := open(t, cfg, 2)
	ends := [2]*endpoint{}
	for i, tr := range trs {
		ends[i] = &endpoint{t: t, tr: tr, b: make([]byte, bytes)}
		var err error
		ends[i].region, err = tr.Register(mem.Bytes(ends[i].b))
		require.NoError(t, err)
		t.Cleanup(func() { tr.Close() })
	}
	a, b = ends[0], ends[1]
	ctx := context.Background()
	l, err := b.tr.Listen(ctx)
	require.NoError(t, err)
	dialed := make(chan transport.Conn)
	go func() {
		c, _ := a.tr.Dial(ctx, l.Addr(), transport.Peer{Rank: 1})
		dialed <- c
	}()
	b.conn, err = l.Accept(ctx)
	require.NoError(t, err)
	a.conn = <-dialed
	return a, b
}

// request returns a request for n bytes at off.
func (e *endpoint) request(off, n int) transport.Request {
	return transport.Request{Region: e.region, Off: off, Len: n, ID: uint64(off)}
}

// post fails the test if posting returned an error.
func (e *endpoint) post(err error) {
	e.t.Helper()
	require.NoError(e.t, err)
}

// finish waits for n completions and returns their times.
func (e *endpoint) finish(n int) (at []time.Time) {
	var done [8]transport.Completion
	for len(at) < n {
		k, err := e.tr.Poll(done[:])
		for _, c := range done[:k] {
			err = errors.Join(err, c.Err)
			at = append(at, time.Now())
		}
		if err == nil && k == 0 {
			err = e.tr.Wait(context.Background())
		}
		if err != nil {
			e.t.Error(err)
			return at
		}
	}
	return at
}

// runBoth runs both ends until each has n completions, and returns their times relative to start.
func runBoth(a, b *endpoint, n int, start time.Time) (atA, atB []time.Duration) {
	var wg sync.WaitGroup
	since := func(e *endpoint, out *[]time.Duration) {
		for _, at := range e.finish(n) {
			*out = append(*out, at.Sub(start))
		}
	}
	wg.Go(func() { since(a, &atA) })
	wg.Go(func() { since(b, &atB) })
	wg.Wait()
	return atA, atB
}

// advanceClock advances virtual time by d.
//
//nolint:forbidigo // virtual time in a synctest bubble
func advanceClock(d time.Duration) { time.Sleep(d) }

func wantTimes(t *testing.T, what string, got []time.Duration, want ...time.Duration) {
	t.Helper()
	for i := range want {
		if len(got) != len(want) || got[i] != want[i] {
			t.Errorf("%s: completions after %v, want %v", what, got, want)
			return
		}
	}
}

func TestModelOneWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1 << 20
		a, b := connect(t, wire, 2*n)
		copy(a.b, bytes.Repeat([]byte("ringo"), n/4))
		start := time.Now()
		a.post(a.conn.PostSend(a.request(0, n)))
		a.post(a.conn.PostSend(a.request(n, n)))
		b.post(b.conn.PostRecv(b.request(0, n)))
		b.post(b.conn.PostRecv(b.request(n, n)))
		atA, atB := runBoth(a, b, 2, start)
		// Transmissions are serialized, but latencies overlap.
		wantTimes(t, "sender", atA, n+time.Millisecond, 2*n+time.Millisecond)
		wantTimes(t, "receiver", atB, n+time.Millisecond, 2*n+time.Millisecond)
		if !bytes.Equal(a.b, b.b) {
			t.Error("the bytes differ")
		}
	})
}

func TestModelFullDuplex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1 << 20
		a, b := connect(t, wire, 2*n)
		start := time.Now()
		for _, e := range []*endpoint{a, b} {
			e.post(e.conn.PostRecv(e.request(n, n)))
			e.post(e.conn.PostSend(e.request(0, n)))
		}
		atA, atB := runBoth(a, b, 2, start)
		wantTimes(t, "rank 0", atA, n+time.Millisecond, n+time.Millisecond)
		wantTimes(t, "rank 1", atB, n+time.Millisecond, n+time.Millisecond)
	})
}

func TestModelLateReceive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := connect(t, wire, 1000)
		start := time.Now()
		a.post(a.conn.PostSend(a.request(0, 1000)))
		advanceClock(time.Second)
		b.post(b.conn.PostRecv(b.request(0, 1000)))
		atA, atB := runBoth(a, b, 1, start)
		wantTimes(t, "sender", atA, time.Second)
		wantTimes(t, "receiver", atB, time.Second)
	})
}

// TestModelIdleWire checks that idle time does not affect later transfers.
func TestModelIdleWire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := connect(t, wire, 1000)
		for range 3 {
			start := time.Now()
			b.post(b.conn.PostRecv(b.request(0, 1000)))
			a.post(a.conn.PostSend(a.request(0, 1000)))
			_, atB := runBoth(a, b, 1, start)
			wantTimes(t, "receiver", atB, time.Microsecond+time.Millisecond)
			advanceClock(time.Hour)
		}
	})
}

// TestModelSleeper checks that a sleeping end wakes on time when its peer posts and never polls.
func TestModelSleeper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1000
		a, b := connect(t, wire, n)
		for i, v := range []struct {
			asleep, idle          *endpoint
			postFirst, postSecond func(transport.Request) error
		}{
			{b, a, b.conn.PostRecv, a.conn.PostSend},
			{a, b, a.conn.PostSend, b.conn.PostRecv},
		} {
			v.asleep.post(v.postFirst(v.asleep.request(0, n)))
			woke := make(chan time.Time, 1)
			go func() { woke <- v.asleep.finish(1)[0] }()
			advanceClock(time.Millisecond / 2)
			start := time.Now()
			v.idle.post(v.postSecond(v.idle.request(0, n)))
			advanceClock(time.Hour)
			want := time.Microsecond + time.Millisecond
			if i == 1 { // the send was posted half a millisecond before start
				want -= time.Millisecond / 2
			}
			wantTimes(t, "sleeper", []time.Duration{(<-woke).Sub(start)}, want)
			v.idle.finish(1)
		}
	})
}
