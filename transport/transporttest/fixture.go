package transporttest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/leak"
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
func (f *fixture) open(n int) []*rank {
	f.Helper()
	trs := f.cfg.Open(f, n)
	if len(trs) != n {
		f.Fatalf("Config.Open returned %d transports, want %d", len(trs), n)
	}
	var opened []*rank
	for i, tr := range trs {
		r := &rank{fixture: f, n: i, tr: tr, pending: map[uint64]*operation{}}
		opened = append(opened, r)
		f.Cleanup(r.finish)
	}
	f.ranks = append(f.ranks, opened...)
	return opened
}

// pair opens a job of two ranks and connects them.
func (f *fixture) pair() (a, b *endpoint) {
	f.Helper()
	ranks := f.open(2)
	return f.connect(ranks[0], ranks[1], 0)
}

// connect dials from one rank to another and returns both ends.
func (f *fixture) connect(from, to *rank, lane int) (dialed, accepted *endpoint) {
	f.Helper()
	l := to.listen()
	ctx, cancel := context.WithTimeout(f.ctx, testTimeout)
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
		f.Fatalf("connect: dial: %v; accept: %v", out.err, err)
	}
	return &endpoint{from, out.conn}, &endpoint{to, in}
}

// await polls all ranks until the operations complete. It fails the test after testTimeout.
func (f *fixture) await(pending ...*operation) {
	f.Helper()
	f.mustPollUntil(testTimeout, func() bool {
		for _, op := range pending {
			if !op.done {
				return false
			}
		}
		return true
	})
}

// mustPollUntil is like pollUntil but fails the test on timeout.
func (f *fixture) mustPollUntil(limit time.Duration, done func() bool) {
	f.Helper()
	if !f.pollUntil(limit, done) {
		f.Fatalf("timed out%s", f.outstanding())
	}
}

// pollUntil polls all ranks until done returns true or limit elapses, and returns done's last
// result.
func (f *fixture) pollUntil(limit time.Duration, done func() bool) bool {
	f.Helper()
	end := time.Now().Add(limit)
	for idle := 0; !done(); idle++ {
		for _, r := range f.ranks {
			if r.poll() > 0 {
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
func (f *fixture) outstanding() string {
	s := "; outstanding:"
	for _, r := range f.ranks {
		for _, op := range r.pending {
			s += "\n\t" + op.String()
		}
	}
	return s
}

// wantError fails the test unless err is an OpError that wraps one of the causes.
func (f *fixture) wantError(err error, causes ...error) {
	f.Helper()
	var op *transport.OpError
	if !errors.As(err, &op) {
		f.Errorf("got error %v (%T), want an *OpError of %v", err, err, causes)
		return
	}
	for _, cause := range causes {
		if errors.Is(err, cause) {
			return
		}
	}
	f.Errorf("got error %q, want one of %v", err, causes)
}

// equal checks that got == want.
func equal[T comparable](f *fixture, what string, got, want T) {
	f.Helper()
	if got != want {
		f.Errorf("%s is %v, want %v", what, truncate(got), truncate(want))
	}
}

func truncate(v any) string {
	if s := fmt.Sprint(v); len(s) <= 200 {
		return s
	}
	return fmt.Sprintf("%.200s…", fmt.Sprint(v))
}
