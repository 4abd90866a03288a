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

const (
	// idleSpins is the number of rounds without a completion after which pollUntil starts to sleep.
	idleSpins = 100
	// idleSleep is the time between two rounds of polling when nothing completes.
	idleSleep = 20 * time.Microsecond
	// maxValueLength limits a value in a failure message.
	maxValueLength = 200
)

// fixture holds the ranks and the deadline of one subtest. The test's goroutine owns all ranks and
// polls them in turn, unless a check hands one to another goroutine.
//
// An endpoint embeds its rank, which embeds the fixture, which embeds the testing.TB. Each can
// therefore poll and fail the test.
type fixture struct {
	testing.TB
	cfg   Config
	kind  mem.Kind        // of the regions that the subtest allocates
	ctx   context.Context // expires well after testTimeout
	ranks []*rank         // of all jobs that the subtest has opened
}

func newFixture(t testing.TB, cfg Config, kind mem.Kind) *fixture {
	leak.Check(t) // first, so that its cleanup runs after the ranks are closed

	// The context ends calls that wait too long, and the watchdog those that ignore the context.
	timeout := 2*testTimeout + cfg.PeerTimeout
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	watchdog := time.AfterFunc(2*timeout, func() {
		//nolint:forbidigo // aborts a hung test and dumps all goroutines
		panic(t.Name() + ": timed out in a blocked transport call")
	})
	t.Cleanup(func() {
		watchdog.Stop()
		cancel()
	})
	return &fixture{TB: t, cfg: cfg, kind: kind, ctx: ctx}
}

// open opens a new job of n ranks. They are closed and drained when the subtest ends.
func (f *fixture) open(n int) []*rank {
	f.Helper()
	transports := f.cfg.Open(f, n)
	if len(transports) != n {
		f.Fatalf("Config.Open returned %d transports, want %d", len(transports), n)
	}

	var opened []*rank
	for i, tr := range transports {
		r := &rank{fixture: f, number: i, tr: tr, pending: map[uint64]*operation{}}
		opened = append(opened, r)
		f.Cleanup(r.finish)
	}
	f.ranks = append(f.ranks, opened...)
	return opened
}

// pair opens a job of two ranks and connects them. a is rank 0, the dialer.
func (f *fixture) pair() (a, b *endpoint) {
	f.Helper()
	ranks := f.open(2)
	return f.connect(ranks[0], ranks[1], 0)
}

// connect dials from one rank to another and returns both ends.
func (f *fixture) connect(from, to *rank, index int) (dialed, accepted *endpoint) {
	f.Helper()
	listener := to.listen()
	ctx, cancel := context.WithTimeout(f.ctx, testTimeout)
	defer cancel()

	type dialResult struct {
		conn transport.Conn
		err  error
	}
	dialDone := make(chan dialResult, 1)
	go func() {
		conn, err := from.tr.Dial(ctx, listener.Addr(), transport.Peer{Rank: to.number, Index: index})
		if err != nil {
			cancel() // unblock Accept
		}
		dialDone <- dialResult{conn: conn, err: err}
	}()

	acceptedConn, acceptErr := listener.Accept(ctx)
	if acceptErr != nil {
		cancel() // unblock Dial
	}
	dial := <-dialDone
	if acceptErr != nil || dial.err != nil {
		f.Fatalf("connect: dial: %v; accept: %v", dial.err, acceptErr)
	}
	return &endpoint{rank: from, conn: dial.conn}, &endpoint{rank: to, conn: acceptedConn}
}

// await polls all ranks until the operations complete. It fails the test after testTimeout.
func (f *fixture) await(ops ...*operation) {
	f.Helper()
	f.mustPollUntil(testTimeout, allDone(ops...))
}

// mustPollUntil is like pollUntil but fails the test on timeout.
func (f *fixture) mustPollUntil(limit time.Duration, done func() bool) {
	f.Helper()
	inTime := f.pollUntil(limit, done)
	if !inTime {
		f.Fatalf("timed out%s", f.outstanding())
	}
}

// pollUntil polls all ranks until done returns true or limit elapses, and returns done's last
// result. It checks the limit only while the ranks are idle.
func (f *fixture) pollUntil(limit time.Duration, done func() bool) bool {
	f.Helper()
	deadline := time.Now().Add(limit)
	idleRounds := 0
	for !done() {
		for _, r := range f.ranks {
			completed := r.poll()
			if completed > 0 {
				idleRounds = 0
			}
		}

		if idleRounds > idleSpins {
			time.Sleep(idleSleep)
			if time.Now().After(deadline) {
				return done()
			}
		}
		idleRounds++
	}
	return true
}

// pollBriefly polls all ranks for a short time to detect duplicate or unexpected completions.
func (f *fixture) pollBriefly() {
	f.Helper()
	never := func() bool { return false }
	f.pollUntil(2*time.Millisecond, never)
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
	var opErr *transport.OpError
	if !errors.As(err, &opErr) {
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

// wantReturn checks that a call in another goroutine sends a result matching want within testTimeout.
func (f *fixture) wantReturn(result <-chan error, what string, want error) {
	f.Helper()
	select {
	case got := <-result:
		if !errors.Is(got, want) {
			f.Errorf("%s: got %v, want %v", what, got, want)
		}
	case <-time.After(testTimeout):
		f.Fatalf("%s: did not return", what)
	}
}

// equal checks that got == want.
func equal[T comparable](f *fixture, what string, got, want T) {
	f.Helper()
	if got != want {
		f.Errorf("%s is %v, want %v", what, truncate(got), truncate(want))
	}
}

// truncate formats v for a failure message.
func truncate(v any) string {
	s := fmt.Sprint(v)
	if len(s) <= maxValueLength {
		return s
	}
	return fmt.Sprintf("%.*s…", maxValueLength, s)
}
