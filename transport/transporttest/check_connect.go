package transporttest

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

func checkLanes(r *fixture) {
	ranks := r.open(2)
	var out, in []*endpoint
	add := func(from, to *rank, lane int) {
		d, a := r.connect(from, to, lane)
		equal(r, "the dialer's Peer", d.conn.Peer(), transport.Peer{Rank: to.n, Lane: lane})
		equal(r, "the acceptor's Peer", a.conn.Peer(), transport.Peer{Rank: from.n, Lane: lane})
		out, in = append(out, d), append(in, a)
	}
	add(ranks[0], ranks[1], 0)
	add(ranks[0], ranks[1], 1)
	add(ranks[0], ranks[1], 7)
	add(ranks[1], ranks[0], 0)

	// Post a receive on every lane, then send in reverse order on all lanes but the last.
	var recvs, sends []*operation
	var got []*region
	for _, l := range in {
		got = append(got, l.region(4))
		recvs = append(recvs, l.recv(got[len(got)-1], 0, 4))
	}
	for i := len(out) - 2; i >= 0; i-- {
		sends = append(sends, out[i].send(out[i].filled(4, uint64(i)), 0, 4, uint32(i), 0))
	}
	last := len(in) - 1
	r.await(append(sends, recvs[:last]...)...)
	for i := range last {
		in[i].wantSuccess(recvs[i], 4)
		equal(r, "Seq", recvs[i].got.Seq, uint32(i))
		got[i].wantBytes("a lane's message", 0, pattern(4, uint64(i)))
	}
	if err := out[1].conn.Close(); err != nil {
		r.Errorf("close lane: %v", err)
	}
	if r.pollBriefly(); recvs[last].done {
		r.Errorf("receive completed without a send: %+v", recvs[last].got)
	}
	s := out[last].send(nil, 0, 0, 9, 0)
	r.await(s, recvs[last])
	in[last].wantSuccess(recvs[last], 0)
	out[0].exchange(in[0])
	in[2].exchange(out[2])
}

func checkAcceptCancel(r *fixture) {
	ranks := r.open(2)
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
	ctx, cancel := context.WithCancel(r.ctx)
	waiting := accept(ctx)
	time.Sleep(pause)
	cancel()
	r.wantReturn(waiting, "Accept after its context was canceled", context.Canceled)
	r.wantReturn(accept(ctx), "Accept on a canceled context", context.Canceled)

	a, b := r.connect(ranks[0], ranks[1], 0)
	a.exchange(b)

	waiting = accept(r.ctx)
	time.Sleep(pause)
	if err := l.Close(); err != nil {
		r.Errorf("close listener: %v", err)
	}
	r.wantReturn(waiting, "Accept of a closed listener", transport.ErrClosed)
	ranks[1].listener = nil // closed already
	b.exchange(a)
}

// wantDialError checks that dialing addr fails in time, and returns the error.
func (k *rank) wantDialError(what, addr string, peer transport.Peer) error {
	k.Helper()
	const limit = 150 * time.Millisecond
	ctx, cancel := context.WithTimeout(k.ctx, limit)
	defer cancel()
	start := time.Now()
	c, err := k.tr.Dial(ctx, addr, peer)
	if took := time.Since(start); took > limit+testTimeout/4 {
		k.Errorf("%s: Dial took %v with a timeout of %v", what, took, limit)
	}
	if err == nil {
		c.Close()
		k.Errorf("%s: Dial succeeded", what)
		return nil
	}
	var op *transport.OpError
	if !errors.As(err, &op) || op.Peer != peer.Rank {
		k.Errorf("%s: got error %v (%T), want an *OpError with peer %d", what, err, err, peer.Rank)
	}
	return err
}

func checkGroups(r *fixture) {
	first, second := r.open(2), r.open(3)
	addr := first[1].listen().Addr()
	second[0].wantDialError("job is not listening", addr, transport.Peer{Rank: 1})
	dialed := make(chan transport.Conn, 1)
	go func() {
		c, err := second[0].tr.Dial(r.ctx, addr, transport.Peer{Rank: 1})
		if err != nil {
			r.Errorf("Dial before Listen: %v", err)
		}
		dialed <- c
	}()
	time.Sleep(pause)
	equal(r, "the address for another job", second[1].listen().Addr(), addr)
	ctx, cancel := context.WithTimeout(r.ctx, testTimeout)
	defer cancel()
	in, err := second[1].listen().Accept(ctx)
	if out := <-dialed; err == nil && out != nil {
		(&endpoint{second[0], out}).exchange(&endpoint{second[1], in})
	} else {
		r.Errorf("Accept: %v", err)
	}
	a, b := r.connect(first[0], first[1], 0)
	a.exchange(b)
}

func checkDialRefused(r *fixture) {
	ranks := r.open(2)
	l := ranks[1].listen()
	addr := l.Addr()
	notAccepted := ranks[0].wantDialError("no Accept", addr, transport.Peer{Rank: 1})
	if err := l.Close(); err != nil {
		r.Fatal(err)
	}
	ranks[1].listener = nil // closed already
	closed := ranks[0].wantDialError("closed listener", addr, transport.Peer{Rank: 1})
	if errors.Is(closed, context.DeadlineExceeded) {
		r.Errorf("Dial to a closed listener timed out instead of failing immediately: %v", closed)
	}
	for _, err := range []error{notAccepted, closed} {
		if err != nil && !strings.Contains(err.Error(), addr) {
			r.Errorf("error %q does not name %s", err, addr)
		}
	}
}

func checkUnauthorized(r *fixture) {
	ranks, others := r.open(3), r.open(3)
	l := ranks[1].listen()
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	accepted := make(chan error, 1)
	go func() {
		c, err := l.Accept(ctx)
		if err == nil {
			r.Errorf("accepted %+v", c.Peer())
			c.Close()
		}
		accepted <- err
	}()
	others[0].wantDialError("a rank of another job", l.Addr(), transport.Peer{Rank: 1})
	others[1].wantDialError("the same rank of another job", l.Addr(), transport.Peer{Rank: 1})
	ranks[0].wantDialError("the wrong rank", l.Addr(), transport.Peer{Rank: 2})
	cancel()
	r.wantReturn(accepted, "Accept with only unauthorized dialers", context.Canceled)
	a, b := r.connect(ranks[0], ranks[1], 0)
	a.exchange(b)
}

// checkNoLeak abandons requests and connections in various states. The fixture checks for leaks
// after every subtest.
func checkNoLeak(r *fixture) {
	for i := range 3 {
		ranks := r.open(3)
		a, b := r.connect(ranks[0], ranks[1], 0)
		c, _ := r.connect(ranks[2], ranks[1], i)
		a.exchange(b)
		b.recv(b.region(10), 0, 10)
		c.send(c.filled(1<<20, 1), 0, 1<<20, 0, 0)
		ranks[2].wantDialError("no Accept", ranks[0].listen().Addr(), transport.Peer{Rank: 0})
		if i == 1 {
			ranks[1].close()
		}
		if i == 2 && r.cfg.Kill != nil {
			ranks[1].kill()
		}
	}
}
