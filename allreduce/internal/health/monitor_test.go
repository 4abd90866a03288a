package health

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

const peerTimeout, opTimeout = 20 * time.Second, time.Minute

// A job is three monitors in virtual time. Rank 0 hosts the store, and rank 2 ignores pings.
type job struct {
	store    *rendezvous.Memory
	nodes    []*membership.Node
	monitors []*Monitor
}

func (*job) Interrupt(error) {}
func (*job) WaitingFor() int { return -1 }
func (*job) Ping(ctx context.Context, rank int) error {
	if rank == 2 {
		<-ctx.Done()
	}
	return ctx.Err()
}

func withJob(t *testing.T, f func(t *testing.T, j *job)) {
	synctest.Test(t, func(t *testing.T) {
		j, log := &job{store: rendezvous.NewMemory()}, slog.New(slog.DiscardHandler)
		defer j.store.Close()
		for rank := range 3 {
			n, err := membership.Open(t.Context(), membership.Config{
				Store:  &rendezvous.Handle{Store: j.store.Client(), Embedded: true, IsServer: rank == 0},
				Launch: rendezvous.Launch{Rank: rank, WorldSize: 3}, PeerTimeout: peerTimeout, Log: log,
			})
			require.NoError(t, err)
			defer n.Close()
			j.nodes = append(j.nodes, n)
		}
		for _, n := range j.nodes {
			gen, err := n.Next(t.Context(), nil)
			require.NoError(t, err)
			m := New(gen, Config{PeerTimeout: peerTimeout, OpTimeout: opTimeout, Logger: log})
			defer m.Close()
			m.Attach(j)
			j.monitors = append(j.monitors, m)
		}
		f(t, j)
	})
}

// expect checks that m fails after about the given time.
func expect(t *testing.T, m *Monitor, after time.Duration, rank int, kind error) {
	t.Helper()
	start := time.Now()
	m.AwaitAbort(time.Hour)
	var e *errs.RankError
	require.ErrorAs(t, m.Err(), &e)
	assert.ErrorIs(t, e, kind)
	assert.Equal(t, rank, e.Rank)
	assert.InDelta(t, after.Seconds(), time.Since(start).Seconds(), 3)
}

func TestFirstErrorWins(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		a, b := j.monitors[0], j.monitors[1]
		time.AfterFunc(peerTimeout/2, func() { a.Fail(t.Context(), errors.New("disk full")) })
		assert.ErrorContains(t, b.Fail(t.Context(), &transport.OpError{Peer: 2, Err: transport.ErrPeerClosed}), "disk full")
		expect(t, j.monitors[2], 0, 0, errs.ErrAborted)
	})
}

func TestStraggler(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.monitors[0].Progress.Begin(&wire.Fingerprint{})
		j.monitors[2].Progress.Begin(&wire.Fingerprint{})
		expect(t, j.monitors[1], opTimeout, 1, errs.ErrTimeout)
	})
}

func TestMismatchedCalls(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.monitors[0].Progress.Begin(&wire.Fingerprint{Root: 1})
		j.monitors[1].Progress.Begin(&wire.Fingerprint{Root: 0})
		expect(t, j.monitors[2], 0, -1, errs.ErrMismatch)
	})
}

func TestDepartureFailsOnlyLaterCollectives(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		m := j.monitors[1]
		j.nodes[2].Leave(1)
		m.Progress.Begin(&wire.Fingerprint{})
		m.AwaitAbort(2 * peerTimeout)
		require.NoError(t, m.Err())
		m.Progress.Begin(&wire.Fingerprint{})
		expect(t, m, 0, 2, errs.ErrPeerLeft)
	})
}

func TestStoreHostCrashes(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.store.Close()
		expect(t, j.monitors[1], 0, 0, transport.ErrPeerLost)
	})
}

func TestFrozenPeerAfterStoreHostLeft(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.nodes[0].Leave(0)
		j.store.Close()
		j.monitors[1].Progress.BeginBatch()
		expect(t, j.monitors[1], peerTimeout, 2, transport.ErrPeerLost)
	})
}

// TestWatchdogPoll checks that an operation expires only after it has been observed for the whole
// timeout, and that the warning repeats when the time doubles.
func TestWatchdogPoll(t *testing.T) {
	var w watchdog
	for _, step := range []struct {
		seq           uint64
		elapsed       time.Duration
		warn, expired bool
	}{
		{seq: 0}, {seq: 0}, {seq: 5}, {seq: 5}, {seq: 6}, {seq: 0}, {seq: 6},
		{seq: 7, elapsed: 20 * time.Hour}, // started since the previous poll
		{seq: 7, elapsed: 2 * time.Hour, warn: true},
		{seq: 7, elapsed: time.Hour},
		{seq: 7, elapsed: 2 * time.Hour, warn: true},
		{seq: 7, elapsed: 6 * time.Hour, warn: true, expired: true},
		{seq: 0}, {seq: 0, elapsed: 20 * time.Hour},
	} {
		v := w.poll(&Config{OpTimeout: 10 * time.Hour, WarnAfter: time.Hour}, step.seq, step.elapsed)
		assert.Equal(t, []bool{step.warn, step.expired}, []bool{v.warn, v.expired > 0}, "%+v", step)
	}
}
