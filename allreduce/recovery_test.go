package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// A cluster lets one goroutine direct the ranks of a job. Its arrays are indexed by launch rank.
type cluster struct {
	t       *testing.T
	store   *rendezvous.Memory
	cfg     allreduce.Config
	clients [8]*rendezvous.MemoryClient
	groups  [8]*allreduce.Group
}

func newCluster(t *testing.T, size int, cfg allreduce.Config) *cluster {
	leak.Check(t)
	if cfg.WorldSize = size; cfg.Logger == nil {
		cfg.Logger = discard
	}
	if cfg.Drivers == nil {
		cfg.Drivers = []transport.Driver{drivers()["tcp"]()}
	}
	c := &cluster{t: t, store: rendezvous.NewMemory(), cfg: cfg}
	t.Cleanup(func() {
		c.close()
		c.store.Close()
	})
	c.ok(c.join, []int{0, 1, 2, 3, 4, 5, 6, 7}[:size]...)
	return c
}

func (c *cluster) close() {
	for _, g := range c.groups {
		if g != nil {
			g.Close()
		}
	}
}

// on runs f concurrently on the given ranks.
func (c *cluster) on(f func(rank int) error, ranks ...int) []error {
	errs := make([]error, len(ranks))
	var wg sync.WaitGroup
	for i, rank := range ranks {
		wg.Go(func() { errs[i] = f(rank) })
	}
	wg.Wait()
	return errs
}

func (c *cluster) ok(f func(rank int) error, ranks ...int) {
	c.t.Helper()
	require.NoError(c.t, errors.Join(c.on(f, ranks...)...))
}

func (c *cluster) join(rank int) (err error) {
	cfg := c.cfg
	c.clients[rank] = c.store.Client()
	cfg.Rank, cfg.WorldSize, cfg.Store = rank, max(cfg.WorldSize, rank+1), c.clients[rank]
	c.groups[rank], err = allreduce.Join(c.t.Context(), cfg)
	return err
}

func (c *cluster) crash(rank int) {
	c.clients[rank].Crash()
	c.groups[rank].Close()
	c.groups[rank] = nil
}

func (c *cluster) barrier(rank int) error { return c.groups[rank].Barrier(c.t.Context()) }

func (c *cluster) shrink(exclude ...int) func(int) error {
	return func(rank int) error {
		next, err := c.groups[rank].Shrink(c.t.Context(), exclude...)
		if err == nil {
			err, c.groups[rank] = c.groups[rank].Close(), next
		}
		return err
	}
}

// grow joins on a rank without a group, and elsewhere calls Grow until it returns a new one.
func (c *cluster) grow(rank int) error {
	for g := c.groups[rank]; g != nil; runtime.Gosched() {
		if next, err := g.Grow(c.t.Context()); next != g {
			c.groups[rank] = next
			return errors.Join(err, g.Close())
		}
	}
	return c.join(rank)
}

func requireBlame(t *testing.T, rank int, kind error, errs ...error) {
	t.Helper()
	for _, err := range errs {
		var e *allreduce.RankError
		require.ErrorIs(t, err, kind)
		require.ErrorAs(t, err, &e)
		require.Equal(t, rank, e.Rank, "%v", err)
	}
}

func TestShrinkExcludesStuckRank(t *testing.T) {
	c := newCluster(t, 3, allreduce.Config{})
	before, old := c.groups[0].Members(), c.groups[2]
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := old.Shrink(ctx)
	requireBlame(t, 0, context.DeadlineExceeded, err)
	_, err = old.Shrink(t.Context(), 3)
	require.ErrorIs(t, err, allreduce.ErrInvalid)

	c.ok(func(rank int) error { return c.shrink(make([]int, rank-1)...)(rank) }, 1, 2) // only rank 2 excludes rank 0
	c.ok(c.barrier, 1, 2)
	g := c.groups[2]
	assert.Equal(t, 2, g.Generation())
	assert.Equal(t, before[:1], g.Lost())
	assert.Equal(t, before[2].ID, g.MemberID())
	assert.Equal(t, allreduce.Member{ID: before[2].ID, Rank: 1, LaunchRank: 2, Host: before[2].Host}, g.Members()[1])
	assert.ErrorIs(t, c.shrink()(0), allreduce.ErrEvicted)
	assert.Error(t, c.barrier(0))
}

func TestAgreeDespiteFailure(t *testing.T) {
	c := newCluster(t, 4, allreduce.Config{MinSize: 3})
	agree := func(want uint64) func(int) error {
		return func(rank int) error {
			got, err := c.groups[rank].Agree(t.Context(), 0b11111&^(1<<rank))
			assert.Equal(t, want, got)
			return err
		}
	}
	c.ok(agree(0b10000), 0, 1, 2, 3)
	c.crash(0)
	requireBlame(t, 0, allreduce.ErrPeerLost, c.on(c.barrier, 1, 2, 3)...)
	c.ok(agree(0b10001), 1, 2, 3)
	c.ok(c.shrink(), 1, 2, 3)
	c.crash(3)
	for _, err := range c.on(c.shrink(), 1, 2) {
		assert.ErrorIs(t, err, allreduce.ErrTooFewRanks)
	}
}

// failOnLog fails the test if anything is logged.
type failOnLog struct{ t *testing.T }

func (w failOnLog) Write(b []byte) (int, error) {
	w.t.Errorf("unexpected warning: %s", b)
	return len(b), nil
}

func TestGrowBeyondInitialSize(t *testing.T) {
	c := newCluster(t, 2, allreduce.Config{Logger: slog.New(slog.NewTextHandler(failOnLog{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))})
	c.cfg.JoinTimeout = 20 * time.Millisecond
	assert.ErrorContains(t, c.join(5), "neither called Grow")
	assert.ErrorContains(t, func() error {
		cfg := c.cfg
		cfg.Rank, cfg.Store = 1, c.store.Client()
		_, err := allreduce.Join(t.Context(), cfg)
		return err
	}(), "each process needs its own rank")
	c.cfg.JoinTimeout = 0
	c.ok(c.grow, 0, 1, 5)
	c.ok(c.barrier, 0, 1, 5)
	assert.Equal(t, 2, c.groups[5].Rank())
}

func TestGrowRejectsDifferentSettings(t *testing.T) {
	c := newCluster(t, 2, allreduce.Config{})
	c.cfg.Tuning.Conns = 2
	errs := c.on(c.grow, 0, 1, 2)
	require.NoError(t, errors.Join(errs[:2]...))
	require.ErrorIs(t, errs[2], allreduce.ErrConfigMismatch)
	c.ok(c.barrier, 0, 1)
}

// TestStoreSizeIsConstant also leaves a subgroup behind in each crash.
func TestStoreSizeIsConstant(t *testing.T) {
	c := newCluster(t, 3, allreduce.Config{})
	var first rendezvous.Stats
	for i := range iterations(20, 1000) {
		victim := i % 3
		var sub *allreduce.Group
		c.ok(func(rank int) error {
			g, err := c.groups[rank].Sub(t.Context(), []int{victim})
			if rank == victim {
				sub = g
			}
			return err
		}, 0, 1, 2)
		c.crash(victim)
		sub.Close()
		c.ok(c.shrink(), (victim+1)%3, (victim+2)%3)
		c.ok(c.grow, 0, 1, 2)
		if i == 0 {
			first = c.store.Stats()
		}
		require.Less(t, c.store.Stats().Bytes, 3*first.Bytes, "after %d replacements", i+1)
	}
	t.Logf("after the first replacement: %+v; after the last: %+v", first, c.store.Stats())
	c.close()
	assert.Zero(t, c.store.Stats())
}

// TestLeave covers ranks that were never connected, with and without the store.
func TestLeave(t *testing.T) {
	for name, driver := range sorted(drivers()) {
		for _, storeLost := range []bool{false, true} {
			for _, leaver := range []int{0, 2} { // the dialing and the accepting side
				t.Run(fmt.Sprintf("%s/storeLost=%v/rank=%d", name, storeLost, leaver), func(t *testing.T) {
					cfg := using(driver())
					cfg.PeerTimeout = time.Second
					c, ctx := newCluster(t, 4, cfg), t.Context()
					if storeLost {
						c.store.Close()
					}
					require.NoError(t, c.groups[leaver].Close())
					c.ok(func(rank int) error {
						return c.groups[rank].Do(ctx, allreduce.Batch(allreduce.SendRequest([]int{1}, rank^2), allreduce.RecvRequest([]int{0}, rank^2)))
					}, 1, 3)
					kind, err := allreduce.ErrPeerLeft, allreduce.Recv(ctx, c.groups[leaver^2], []int{0}, leaver)
					if storeLost && !errors.Is(err, kind) { // indistinguishable without the store
						kind = allreduce.ErrPeerLost
					}
					requireBlame(t, leaver, kind, err)
					if storeLost {
						require.ErrorIs(t, c.shrink()(1), allreduce.ErrStoreLost)
					} else {
						c.ok(c.shrink(), 1, leaver^2, 3)
					}
				})
			}
		}
	}
}

func TestSubgroupShrinks(t *testing.T) {
	c := newCluster(t, 3, allreduce.Config{MinSize: 3})
	c.ok(func(rank int) (err error) {
		parent := c.groups[rank]
		c.groups[rank], err = parent.Split(t.Context(), 0, -rank)
		return errors.Join(err, parent.Close())
	}, 0, 1, 2)
	c.crash(1)
	c.ok(c.shrink(), 0, 2)
	assert.Equal(t, 1, c.groups[0].Rank())
}

func TestSplitNamesStraggler(t *testing.T) {
	c := newCluster(t, 2, allreduce.Config{JoinTimeout: 500 * time.Millisecond})
	_, err := c.groups[0].Split(t.Context(), 0, 0)
	requireBlame(t, 1, allreduce.ErrTimeout, err)
}

func TestBrokenLink(t *testing.T) {
	for name, permanent := range map[string]bool{"transient": false, "permanent": true} {
		t.Run(name, func(t *testing.T) {
			var dials atomic.Int32
			c := newCluster(t, 4, allreduce.Config{PeerTimeout: 200 * time.Millisecond, Drivers: withFaults(faultyDriver{
				dial: func(rank, peer int) error {
					if rank == 1 && peer == 3 && (permanent || dials.Add(1) < 3) {
						return &transport.OpError{Op: "dial", Peer: peer, Err: errors.New("no route")}
					}
					return nil
				},
			})[:1]})
			require.ErrorContains(t, allreduce.Send(t.Context(), c.groups[1], []int{0}, 3), "no route")
			errs := c.on(c.shrink(), 0, 1, 2, 3)
			if permanent {
				require.ErrorIs(t, errs[3], allreduce.ErrEvicted)
				errs = errs[:3]
			}
			require.NoError(t, errors.Join(errs...))
			assert.Equal(t, len(errs), c.groups[0].Size())
		})
	}
}

func TestChildProcessJoinsAlone(t *testing.T) {
	t.Setenv("RINGO_STORE", "ringo://127.0.0.1:1")
	t.Setenv("RINGO_MIN_SIZE", "4")
	g, err := allreduce.Join(t.Context(), allreduce.Config{WorldSize: 1})
	require.NoError(t, err)
	require.NoError(t, g.Close())
}
