package transporttest

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

func checkLanes(f *fixture) {
	ranks := f.open(2)
	var out, in []*endpoint
	add := func(from, to *rank, lane int) {
		d, a := f.connect(from, to, lane)
		equal(f, "the dialer's Peer", d.conn.Peer(), transport.Peer{Rank: to.n, Lane: lane})
		equal(f, "the acceptor's Peer", a.conn.Peer(), transport.Peer{Rank: from.n, Lane: lane})
		out, in = append(out, d), append(in, a)
	}
	add(ranks[0], ranks[1], 0)
	add(ranks[0], ranks[1], 1)
	add(ranks[0], ranks[1], 7)
	add(ranks[1], ranks[0], 0)

	// Post a receive on every lane, then send in reverse order on all lanes but the last.
	var recvs, sends []*operation
	var got []*region
	for _, e := range in {
		got = append(got, e.region(4))
		recvs = append(recvs, e.recv(got[len(got)-1], 0, 4))
	}
	for i := len(out) - 2; i >= 0; i-- {
		sends = append(sends, out[i].send(out[i].filled(4, uint64(i)), 0, 4, uint32(i), 0))
	}
	last := len(in) - 1
	f.await(append(sends, recvs[:last]...)...)
	for i := range last {
		in[i].wantSuccess(recvs[i], 4)
		equal(f, "Seq", recvs[i].got.Seq, uint32(i))
		got[i].wantBytes("a lane's message", 0, pattern(4, uint64(i)))
	}
	if err := out[1].conn.Close(); err != nil {
		f.Errorf("close lane: %v", err)
	}
	if f.pollBriefly(); recvs[last].done {
		f.Errorf("receive completed without a send: %+v", recvs[last].got)
	}
	send := out[last].send(nil, 0, 0, 9, 0)
	f.await(send, recvs[last])
	in[last].wantSuccess(recvs[last], 0)
	out[0].exchange(in[0])
	in[2].exchange(out[2])
}

func checkAcceptCancel(f *fixture) {
	ranks := f.open(2)
	l := ranks[1].listen()
	accept := func(ctx context.Context) <-chan error {
		ended := make(chan error, 1)
		go func() {
			c, err := l.Accept(ctx)
			if err == nil {
				c.Close()
			}
			ended <- err
		}()
		return ended
	}
	ctx, cancel := context.WithCancel(f.ctx)
	waiting := accept(ctx)
	time.Sleep(pause)
	cancel()
	f.wantReturn(waiting, "Accept after its context was canceled", context.Canceled)
	f.wantReturn(accept(ctx), "Accept on a canceled context", context.Canceled)

	a, b := f.connect(ranks[0], ranks[1], 0)
	a.exchange(b)

	waiting = accept(f.ctx)
	time.Sleep(pause)
	if err := l.Close(); err != nil {
		f.Errorf("close listener: %v", err)
	}
	f.wantReturn(waiting, "Accept of a closed listener", transport.ErrClosed)
	ranks[1].listener = nil // closed already
	b.exchange(a)
}

// wantDialError checks that dialing addr fails in time, and returns the error.
func (r *rank) wantDialError(what, addr string, peer transport.Peer) error {
	r.Helper()
	const limit = 150 * time.Millisecond
	ctx, cancel := context.WithTimeout(r.ctx, limit)
	defer cancel()
	start := time.Now()
	c, err := r.tr.Dial(ctx, addr, peer)
	if took := time.Since(start); took > limit+testTimeout/4 {
		r.Errorf("%s: Dial took %v with a timeout of %v", what, took, limit)
	}
	if err == nil {
		c.Close()
		r.Errorf("%s: Dial succeeded", what)
		return nil
	}
	var op *transport.OpError
	if !errors.As(err, &op) || op.Peer != peer.Rank {
		r.Errorf("%s: got error %v (%T), want an *OpError with peer %d", what, err, err, peer.Rank)
	}
	return err
}

func checkGroups(f *fixture) {
	first, second := f.open(2), f.open(3)
	addr := first[1].listen().Addr()
	second[0].wantDialError("job is not listening", addr, transport.Peer{Rank: 1})
	dialed := make(chan transport.Conn, 1)
	go func() {
		c, err := second[0].tr.Dial(f.ctx, addr, transport.Peer{Rank: 1})
		if err != nil {
			f.Errorf("Dial before Listen: %v", err)
		}
		dialed <- c
	}()
	time.Sleep(pause)
	equal(f, "the address for another job", second[1].listen().Addr(), addr)
	ctx, cancel := context.WithTimeout(f.ctx, testTimeout)
	defer cancel()
	in, err := second[1].listen().Accept(ctx)
	if out := <-dialed; err == nil && out != nil {
		(&endpoint{second[0], out}).exchange(&endpoint{second[1], in})
	} else {
		f.Errorf("Accept: %v", err)
	}
	a, b := f.connect(first[0], first[1], 0)
	a.exchange(b)
}

func checkDialRefused(f *fixture) {
	ranks := f.open(2)
	l := ranks[1].listen()
	addr := l.Addr()
	notAccepted := ranks[0].wantDialError("no Accept", addr, transport.Peer{Rank: 1})
	if err := l.Close(); err != nil {
		f.Fatal(err)
	}
	ranks[1].listener = nil // closed already
	closed := ranks[0].wantDialError("closed listener", addr, transport.Peer{Rank: 1})
	if errors.Is(closed, context.DeadlineExceeded) {
		f.Errorf("Dial to a closed listener timed out instead of failing immediately: %v", closed)
	}
	for _, err := range []error{notAccepted, closed} {
		if err != nil && !strings.Contains(err.Error(), addr) {
			f.Errorf("error %q does not name %s", err, addr)
		}
	}
}

func checkUnauthorized(f *fixture) {
	ranks, others := f.open(3), f.open(3)
	l := ranks[1].listen()
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	accepted := make(chan error, 1)
	go func() {
		c, err := l.Accept(ctx)
		if err == nil {
			f.Errorf("accepted %+v", c.Peer())
			c.Close()
		}
		accepted <- err
	}()
	others[0].wantDialError("a rank of another job", l.Addr(), transport.Peer{Rank: 1})
	others[1].wantDialError("the same rank of another job", l.Addr(), transport.Peer{Rank: 1})
	ranks[0].wantDialError("the wrong rank", l.Addr(), transport.Peer{Rank: 2})
	cancel()
	f.wantReturn(accepted, "Accept with only unauthorized dialers", context.Canceled)
	a, b := f.connect(ranks[0], ranks[1], 0)
	a.exchange(b)
}

// checkNoLeak abandons requests and connections in various states. The fixture checks for leaks
// after every subtest.
func checkNoLeak(f *fixture) {
	for i := range 3 {
		ranks := f.open(3)
		a, b := f.connect(ranks[0], ranks[1], 0)
		c, _ := f.connect(ranks[2], ranks[1], i)
		a.exchange(b)
		b.recv(b.region(10), 0, 10)
		c.send(c.filled(1<<20, 1), 0, 1<<20, 0, 0)
		ranks[2].wantDialError("no Accept", ranks[0].listen().Addr(), transport.Peer{Rank: 0})
		if i == 1 {
			ranks[1].close()
		}
		if i == 2 && f.cfg.Kill != nil {
			ranks[1].kill()
		}
	}
}
