package allreducetest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// DefaultTimeout is the default for [Timeout].
const DefaultTimeout = 10 * time.Second

// An Option configures [Run] or [NewCluster].
type Option func(*settings)

// settings is the result of applying the options.
type settings struct {
	timeout   time.Duration
	inProcess bool
	configure []func(*allreduce.Config)
	faults    []*fault
}

// Timeout sets how long the ranks may go without progress before the test fails. Progress means that any
// rank starts or completes a collective, a send or a receive, joins a group, completes Agree or returns.
// The timeout thus limits the longest computation or injected delay, not the duration of the test. Time
// during which a debugger has stopped the test does not count.
func Timeout(d time.Duration) Option {
	return func(s *settings) { s.timeout = d }
}

// InProcess connects the ranks through memory instead of loopback TCP. They then run the algorithms of
// a single host and open no sockets. This is the default on Windows, which has no TCP transport.
func InProcess() Option {
	return func(s *settings) { s.inProcess = true }
}

// Configure calls f to adjust the configuration of each rank before it joins. Rank, WorldSize, Store,
// Drivers and Logger are already set. The ranks call f concurrently.
func Configure(f func(*allreduce.Config)) Option {
	return func(s *settings) { s.configure = append(s.configure, f) }
}

// FailRank makes a rank crash when it calls an operation, before that operation runs. rank is the rank with
// which it joined, and operation is the number of the call, from 1. For example, FailRank(1, 3) crashes rank 1
// at its third operation. The test fails if the rank never gets that far, or if all ranks crash.
//
// Each call that runs or starts a collective, a send, a receive or a batch counts as one operation, in any of
// the rank's groups and whether or not it succeeds. Other calls count as follows:
//
//   - Split and Sub count as two operations.
//   - NewMesh counts as one, plus two per dimension.
//   - Grow, BroadcastBytes, AllGatherBytes, Exchange and the calls for Go values count as the number of operations
//     that they run.
//   - Shrink and Agree do not count.
//
// So that a test fails at the same point in every run, the crash waits until the other ranks have completed all
// collectives that the rank called earlier. If they make no progress for the [Timeout], it happens anyway.
// After the crash, any operation that needs the rank returns an [allreduce.RankError] that names it and wraps
// [allreduce.ErrPeerLost], and the other ranks can continue with Shrink. Messages from the crashed rank that
// have not been received may be lost, even if its Send had returned.
//
// The crashed rank stays blocked in the call until the other ranks have returned. It then resumes so
// that it can clean up: its context is canceled, and that operation and all later ones return an error
// that wraps [context.Canceled]. The error that the rank returns is ignored, but a panic or a call of
// t.Error or t.Fatal fails the test.
func FailRank(rank, operation int) Option {
	return func(s *settings) {
		s.faults = append(s.faults, &fault{rank: rank, operation: operation, crash: true})
	}
}

// DelayRank makes a rank wait for d before an operation, which is counted as in [FailRank]. The rank
// stays alive, so its peers see a straggler. The delay ends early if all other ranks have returned or
// crashed, or if a rank fails. Raise [Timeout] for a delay that is longer than it.
func DelayRank(rank, operation int, d time.Duration) Option {
	return func(s *settings) {
		s.faults = append(s.faults, &fault{rank: rank, operation: operation, delay: d})
	}
}

func (s *settings) validate() error {
	if s.timeout <= 0 {
		return fmt.Errorf("Timeout is %v, want a positive duration", s.timeout)
	}

	for _, f := range s.faults {
		switch {
		case f.rank < 0:
			return fmt.Errorf("%v: rank is %d, want 0 or more", f, f.rank)
		case f.operation < 1:
			return fmt.Errorf("%v: operation is %d, want 1 or more", f, f.operation)
		case f.delay < 0:
			return fmt.Errorf("%v: delay is negative", f)
		}
	}
	return nil
}

// driver returns the transport that all ranks of a cluster use.
func (s *settings) driver(ctx context.Context) transport.Driver {
	// Package tcp would take unset fields from the environment.
	loopback := tcp.New(tcp.Config{
		Listen:    "127.0.0.1",
		Advertise: "127.0.0.1",
		Ports:     tcp.PortRange{Min: 0, Max: math.MaxUint16}, // it tries 0 first, which lets the system choose
	})
	if s.inProcess || !supported(ctx, loopback) {
		return inproc.NewNetwork(inproc.Config{})
	}
	return loopback
}

// supported reports whether this platform has d. It leaves other errors for Join to report.
func supported(ctx context.Context, d transport.Driver) bool {
	tr, err := d.Open(ctx, transport.Identity{WorldSize: 1})
	if err == nil {
		tr.Close()
	}
	return !errors.Is(err, transport.ErrNotSupported)
}
