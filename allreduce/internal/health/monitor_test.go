package health

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	peerTimeout = 20 * time.Second
	opTimeout   = time.Minute
)

// A testJob is three monitors in virtual time. Rank 0 hosts the store. It is also the DataPlane of every rank.
type testJob struct {
	store    *rdzv.Memory
	nodes    []*membership.Node
	monitors []*Monitor
	handlers []membership.Handler  // by rank
	fault    atomic.Pointer[fault] // of the control channel
}

func (*testJob) Interrupt(error)     {}
func (*testJob) PeerGone(int, error) {}

func (j *testJob) openBeacon(_ context.Context, _ *rdzv.Handle, handle membership.Handler) membership.Beacon {
	j.handlers = append(j.handlers, handle)
	return beacon{j}
}

// A fault makes the calls to some ranks fail with err or, if that is nil, hang.
type fault struct {
	ranks []int
	err   error
	delay time.Duration // if positive, they succeed after this time instead
	calls atomic.Int32  // the number of those
}

func (j *testJob) freeze(ranks ...int) { j.fault.Store(&fault{ranks: ranks}) }

type beacon struct{ *testJob }

func (beacon) Addr() string                    { return "address" }
func (beacon) Reaches(*membership.Member) bool { return true }
func (beacon) Close() error                    { return nil }

func (b beacon) Call(ctx context.Context, m *membership.Member, request []byte) ([]byte, error) {
	f := b.fault.Load()
	switch {
	case f == nil || !slices.Contains(f.ranks, m.LaunchRank):
		return b.handlers[m.LaunchRank](request), nil
	case f.delay > 0:
		f.calls.Add(1)
		if sleep.For(ctx, f.delay) {
			return b.handlers[m.LaunchRank](request), nil
		}
	case f.err != nil:
		return nil, f.err
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// withJob runs f on a job whose ranks have joined and are idle.
func withJob(t *testing.T, f func(t *testing.T, j *testJob)) {
	withStore(t, func(s rendezvous.Store) rendezvous.Store { return s }, f)
}

// withStore is like withJob, but passes each rank's client of the store through wrap.
func withStore(t *testing.T, wrap func(rendezvous.Store) rendezvous.Store, f func(t *testing.T, j *testJob)) {
	const size = 3
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		j := &testJob{store: rdzv.NewMemory()}
		defer j.store.Close()

		// Open all nodes first, because Next waits for all ranks.
		for rank := range size {
			node, err := membership.Open(t.Context(), membership.Config{
				Store:       &rdzv.Handle{Store: wrap(j.store.Client()), Embedded: true, IsServer: rank == 0},
				Launch:      launcher.Launch{Rank: rank, WorldSize: size},
				PeerTimeout: peerTimeout,
				OpenBeacon:  j.openBeacon,
				Log:         log,
			})
			require.NoError(t, err)
			defer node.Close()
			j.nodes = append(j.nodes, node)
		}

		for _, node := range j.nodes {
			gen, err := node.Next(t.Context(), nil)
			require.NoError(t, err)
			for rank := range gen.Members {
				gen.Members[rank].Process++ // so that calls go through the beacons
			}
			m := New(gen, Config{PeerTimeout: peerTimeout, OpTimeout: opTimeout, Logger: log})
			defer m.Close()
			m.Attach(j, transport.Host{})
			j.monitors = append(j.monitors, m)
		}
		f(t, j)
	})
}

// A failure is the expected end of a monitor.
type failure struct {
	after time.Duration // within 3 seconds
	rank  int           // the rank that it blames
	kind  error
}

// expect waits for m to fail, and checks how.
func expect(t *testing.T, m *Monitor, want failure) {
	t.Helper()
	start := time.Now()
	m.AwaitAbort(time.Hour)

	var e *errs.RankError
	require.ErrorAs(t, m.Err(), &e)
	assert.ErrorIs(t, e, want.kind)
	assert.Equal(t, want.rank, e.Rank)
	assert.InDelta(t, want.after.Seconds(), time.Since(start).Seconds(), 3)
}

// Rank 1 sees rank 2 close its connection. Instead of blaming it, rank 1 must wait for the real cause,
// which rank 0 publishes much later.
func TestFirstErrorWins(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		time.AfterFunc(peerTimeout/2, func() { j.monitors[0].Fail(t.Context(), errors.New("disk full")) })

		err := j.monitors[1].Fail(t.Context(), &transport.OpError{Peer: 2, Err: transport.ErrPeerClosed})
		assert.ErrorContains(t, err, "disk full")
		expect(t, j.monitors[2], failure{rank: 0, kind: errs.ErrAborted})
	})
}

// Rank 1 never enters the collective. It is blamed, and learns of that although it is idle.
func TestStraggler(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		beginCollective(j.monitors[0], wire.Fingerprint{})
		beginCollective(j.monitors[2], wire.Fingerprint{})
		expect(t, j.monitors[1], failure{after: opTimeout, rank: 1, kind: errs.ErrTimeout})
	})
}

// An operation can fail with the error of another group, if that was the cause of a canceled context. The process that
// has rank 0 in the other group has rank 2 here.
func TestErrorOfOtherGroupKeepsItsProcess(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		m := j.monitors[0]
		foreign := &errs.RankError{Rank: 0, LaunchRank: 2, Host: m.Describe(2).Host, Group: "pair", Err: errs.ErrTimeout}
		m.Fail(t.Context(), foreign)
		expect(t, j.monitors[1], failure{rank: 2, kind: errs.ErrTimeout})
	})
}

// Ranks 0 and 1 each wait for the other as the root. The watchdog finds that long before the timeout.
func TestMismatchedCalls(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		beginCollective(j.monitors[0], wire.Fingerprint{Root: 1})
		beginCollective(j.monitors[1], wire.Fingerprint{Root: 0})
		expect(t, j.monitors[2], failure{rank: -1, kind: errs.ErrMismatch})
	})
}

// Rank 2 does not reply, so each query lasts until its timeout. Virtual time must go on while the second one waits.
func TestQueriesTakeTurns(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		j.monitors[2].Close()
		start := time.Now()

		var queries sync.WaitGroup
		for range 2 {
			queries.Go(func() { j.monitors[0].inquiry.reportSlow(1, verdict{compare: true}) })
		}
		queries.Wait()
		assert.Equal(t, 2*statusTimeout, time.Since(start))
	})
}

func TestDepartureFailsOnlyLaterCollectives(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		m := j.monitors[1]
		j.nodes[2].Leave(1)

		// Rank 2 has done its part in the first collective, however long that takes here.
		beginCollective(m, wire.Fingerprint{})
		m.AwaitAbort(2 * peerTimeout)
		require.NoError(t, m.Err())

		beginCollective(m, wire.Fingerprint{})
		expect(t, m, failure{rank: 2, kind: errs.ErrPeerLeft})
	})
}

func TestStoreHostCrashes(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		j.store.Close()
		expect(t, j.monitors[1], failure{rank: 0, kind: transport.ErrPeerLost})
	})
}

// Rank 0 leaves in good order and takes the store with it, so only pings can find the frozen rank 2.
func TestFrozenPeerAfterStoreHostLeft(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		j.nodes[0].Leave(0)
		j.store.Close()
		j.freeze(2)

		j.monitors[1].WatchMessages(stuckReceive{})
		expect(t, j.monitors[1], failure{after: peerTimeout, rank: 2, kind: transport.ErrPeerLost})
	})
}

// TestWatchdogPoll checks that an operation expires only after it has been observed for the whole
// timeout, and that the warning repeats when the time doubles.
func TestWatchdogPoll(t *testing.T) {
	cfg := &Config{OpTimeout: 10 * time.Hour, WarnAfter: time.Hour}
	polls := []struct {
		operation     uint64
		elapsed       time.Duration
		warn, expired bool
	}{
		// Operations come and go without taking time.
		{operation: 0}, {operation: 0}, {operation: 5}, {operation: 5}, {operation: 6}, {operation: 0}, {operation: 6},

		{operation: 7, elapsed: 20 * time.Hour},                           // started since the previous poll
		{operation: 7, elapsed: 2 * time.Hour, warn: true},                // 2 hours in total; the next warning is at 4
		{operation: 7, elapsed: time.Hour},                                // 3
		{operation: 7, elapsed: 2 * time.Hour, warn: true},                // 5; the next warning is at 10
		{operation: 7, elapsed: 6 * time.Hour, warn: true, expired: true}, // 11

		// An idle group never expires.
		{operation: 0}, {operation: 0, elapsed: 20 * time.Hour},
	}

	var w collectiveClock
	for _, poll := range polls {
		v := w.poll(cfg, poll.operation, poll.elapsed)
		assert.Equal(t, poll.warn, v.warn, "warning at %+v", poll)
		assert.Equal(t, poll.expired, v.expired > 0, "timeout at %+v", poll)
	}
}

// A stuckReceive is an engine with a receive from any source that never completes.
type stuckReceive struct{}

func (stuckReceive) Waits() []Wait               { return []Wait{{Peer: -1}} }
func (stuckReceive) Awaited() []Wait             { return []Wait{{Peer: -1}} }
func (stuckReceive) Calls() uint64               { return 0 }
func (stuckReceive) HandleSignal(int, bool)      {}
func (stuckReceive) GiveUp(int, *errs.RankError) {}
func (stuckReceive) Wanted() map[int]uint64      { return map[int]uint64{-1: 0} }

// Without the store, an idle group pings only if the program watches it. A silent peer does not abort it.
func TestWatchFindsFrozenPeerWithoutStore(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		j.nodes[0].Leave(0)
		j.store.Close()
		healthy := &fault{ranks: []int{2}, delay: time.Millisecond}
		j.fault.Store(healthy)
		<-time.After(time.Minute)
		assert.Zero(t, healthy.calls.Load(), "pings before Watch")

		m := j.monitors[1]
		ended := m.Watch()
		<-time.After(10 * peerTimeout)
		require.NoError(t, ended.Err())
		assert.LessOrEqual(t, int(healthy.calls.Load()), 10*idleChecksPerTimeout)

		j.freeze(2)
		start := time.Now()
		sleep.For(ended, time.Hour)
		assert.WithinRange(t, time.Now(), start.Add(peerTimeout), start.Add(peerTimeout*13/10))

		var e *errs.RankError
		require.ErrorAs(t, context.Cause(ended), &e)
		assert.ErrorIs(t, e, transport.ErrPeerLost)
		assert.Equal(t, 2, e.Rank)
		assert.NoError(t, m.Err())
	})
}

// Every rank but the straggler itself tells the launcher who has made it time out.
func TestDeadlineIsReportedToLauncher(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		reports := make(chan int, len(j.monitors))
		for _, m := range j.monitors {
			m.cfg.OnTimeout = func(awaited int) { reports <- awaited }
		}
		beginCollective(j.monitors[0], wire.Fingerprint{})
		beginCollective(j.monitors[1], wire.Fingerprint{})

		require.ErrorIs(t, j.monitors[0].Expire(1), errs.ErrTimeout)
		synctest.Wait()
		require.Len(t, reports, 2)
		assert.Equal(t, []int{2, 2}, []int{<-reports, <-reports})
	})
}

// An overloaded rank needs most of the peer timeout for each handshake. Pings must neither give it up nor add to its load.
func TestSlowPeerWithoutStore(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		j.nodes[0].Leave(0)
		j.store.Close()
		overload := &fault{ranks: []int{2}, delay: peerTimeout * 3 / 4}
		j.fault.Store(overload)

		m := j.monitors[1]
		m.WatchMessages(stuckReceive{})
		m.AwaitAbort(opTimeout - time.Second)
		assert.NoError(t, m.Err())
		assert.LessOrEqual(t, int(overload.calls.Load()), 1+int(opTimeout/peerTimeout))
	})
}

func TestRequestWithInvalidRankIsIgnored(t *testing.T) {
	withJob(t, func(t *testing.T, j *testJob) {
		for _, abort := range []membership.Abort{{Rank: 3}, {Rank: -2}, {Reporter: 3}} {
			require.NoError(t, j.monitors[0].gen.Relay(t.Context(), 1, membership.Relayed{Abort: abort}))
		}
		assert.Nil(t, j.monitors[1].gen.State().Relayed)
	})
}
