package transporttest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// fixture holds the ranks and the deadline of one subtest.
type fixture struct {
	testing.TB
	cfg   Config
	kind  mem.Kind
	ctx   context.Context // expires well after testTimeout
	ranks []*rank
}

func newFixture(t testing.TB, cfg Config, kind mem.Kind) *fixture {
	leak.Check(t)
	ctx, cancel := context.WithTimeout(context.Background(), 2*testTimeout+cfg.PeerTimeout)
	watchdog := time.AfterFunc(4*testTimeout+2*cfg.PeerTimeout, func() {
		//nolint:forbidigo // aborts a hung test and dumps all goroutines
		panic(t.Name() + ": timed out in a blocked transport call")
	})
	t.Cleanup(func() { watchdog.Stop(); cancel() })
	return &fixture{TB: t, cfg: cfg, kind: kind, ctx: ctx}
}

// open opens a new job of n ranks. They are closed and drained when the subtest ends.
func (r *fixture) open(n int) []*rank {
	r.Helper()
	trs := r.cfg.Open(r, n)
	if len(trs) != n {
		r.Fatalf("Config.Open returned %d transports, want %d", len(trs), n)
	}
	var opened []*rank
	for i, tr := range trs {
		k := &rank{fixture: r, n: i, tr: tr, pending: map[uint64]*operation{}}
		opened = append(opened, k)
		r.Cleanup(k.finish)
	}
	r.ranks = append(r.ranks, opened...)
	return opened
}

// pair opens a job of two ranks and connects them.
func (r *fixture) pair() (a, b *endpoint) {
	r.Helper()
	ranks := r.open(2)
	return r.connect(ranks[0], ranks[1], 0)
}

// connect dials from one rank to another and returns both ends.
func (r *fixture) connect(from, to *rank, lane int) (dialed, accepted *endpoint) {
	r.Helper()
	l := to.listen()
	ctx, cancel := context.WithTimeout(r.ctx, testTimeout)
	defer cancel()
	type result struct {
		conn transport.Conn
		err  error
	}
	dial := make(chan result, 1)
	go func() {
		c, err := from.tr.Dial(ctx, l.Addr(), transport.Peer{Rank: to.n, Lane: lane})
		if err != nil {
			cancel() // unblock Accept
		}
		dial <- result{c, err}
	}()
	in, err := l.Accept(ctx)
	if err != nil {
		cancel()
	}
	out := <-dial
	if err != nil || out.err != nil {
		r.Fatalf("connect: dial: %v; accept: %v", out.err, err)
	}
	return &endpoint{from, out.conn}, &endpoint{to, in}
}

// await polls all ranks until the operations complete. It fails the test after testTimeout.
func (r *fixture) await(pending ...*operation) {
	r.Helper()
	r.mustPollUntil(testTimeout, func() bool {
		for _, t := range pending {
			if !t.done {
				return false
			}
		}
		return true
	})
}

// mustPollUntil is like pollUntil but fails the test on timeout.
func (r *fixture) mustPollUntil(limit time.Duration, done func() bool) {
	r.Helper()
	if !r.pollUntil(limit, done) {
		r.Fatalf("timed out%s", r.outstanding())
	}
}

// pollUntil polls all ranks until done returns true or limit elapses, and returns done's last
// result.
func (r *fixture) pollUntil(limit time.Duration, done func() bool) bool {
	r.Helper()
	end := time.Now().Add(limit)
	for idle := 0; !done(); idle++ {
		for _, k := range r.ranks {
			if k.poll() > 0 {
				idle = 0
			}
		}
		if idle > 100 {
			time.Sleep(20 * time.Microsecond)
			if time.Now().After(end) {
				return done()
			}
		}
	}
	return true
}

// outstanding lists the outstanding requests of all ranks for a failure message.
func (r *fixture) outstanding() string {
	s := "; outstanding:"
	for _, k := range r.ranks {
		for _, t := range k.pending {
			s += "\n\t" + t.String()
		}
	}
	return s
}

// wantError fails the test unless err is an OpError that wraps one of the causes.
func (r *fixture) wantError(err error, causes ...error) {
	r.Helper()
	var op *transport.OpError
	if !errors.As(err, &op) {
		r.Errorf("got error %v (%T), want an *OpError of %v", err, err, causes)
		return
	}
	for _, cause := range causes {
		if errors.Is(err, cause) {
			return
		}
	}
	r.Errorf("got error %q, want one of %v", err, causes)
}

// equal checks that got == want.
func equal[T comparable](r *fixture, what string, got, want T) {
	r.Helper()
	if got != want {
		r.Errorf("%s is %v, want %v", what, truncate(got), truncate(want))
	}
}

func truncate(v any) string {
	if s := fmt.Sprint(v); len(s) <= 200 {
		return s
	}
	return fmt.Sprintf("%.200s…", fmt.Sprint(v))
}
