package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// A cluster lets one goroutine direct the ranks of a job, one call at a time:
//
//	c.crash(0)
//	c.requireOn(c.shrink, 1, 2)
//
// It identifies ranks by their launch rank, which stays the same in every group.
type cluster struct {
	t       *testing.T
	store   *rdzv.Memory
	cfg     allreduce.Config // for the next join
	clients [9]*rdzv.MemoryClient
	groups  [9]*allreduce.Group // the current group of each rank, or nil
}

// newCluster returns a cluster whose ranks 0 to size-1 have joined.
func newCluster(t *testing.T, size int, cfg allreduce.Config) *cluster {
	cfg.WorldSize = size
	if cfg.Logger == nil {
		cfg.Logger = discard
	}

	c := &cluster{t: t, store: rdzv.NewMemory(), cfg: cfg}
	t.Cleanup(func() {
		c.close()
		c.store.Close()
	})
	requireNoErrors(t, concurrently(size, c.join))
	return c
}

func (c *cluster) close() {
	for _, g := range c.groups {
		if g != nil {
			g.Close()
		}
	}
}

// on runs f concurrently on the given ranks, and returns the errors in their order.
func (c *cluster) on(f func(rank int) error, ranks ...int) []error {
	return concurrently(len(ranks), func(i int) error { return f(ranks[i]) })
}

// requireOn is like on, but stops the test if a rank fails.
func (c *cluster) requireOn(f func(rank int) error, ranks ...int) {
	c.t.Helper()
	errs := c.on(f, ranks...)
	require.NoError(c.t, errors.Join(errs...))
}

func (c *cluster) join(rank int) error {
	c.clients[rank] = c.store.Client()
	cfg := c.cfg
	cfg.Rank = rank
	cfg.WorldSize = max(cfg.WorldSize, rank+1) // an additional rank only needs a size that exceeds it
	cfg.Store = c.clients[rank]

	g, err := allreduce.Join(c.t.Context(), cfg)
	c.groups[rank] = g
	return err
}

// crash disconnects the rank from the store first, so that its Close cannot announce a departure.
func (c *cluster) crash(rank int) {
	c.clients[rank].Crash()
	c.groups[rank].Close()
	c.groups[rank] = nil
}

// replace makes next the group of rank, and closes the previous one.
func (c *cluster) replace(rank int, next *allreduce.Group) error {
	previous := c.groups[rank]
	c.groups[rank] = next
	return previous.Close()
}

func (c *cluster) barrier(rank int) error { return c.groups[rank].Barrier(c.t.Context()) }

func (c *cluster) shrink(rank int) error { return c.shrinkExcluding(rank) }

func (c *cluster) shrinkExcluding(rank int, exclude ...int) error {
	next, err := c.groups[rank].Shrink(c.t.Context(), exclude...)
	if err != nil {
		return err
	}
	return c.replace(rank, next)
}

// growInterval is the pause between two calls of Grow, in which a program would compute.
const growInterval = 10 * time.Millisecond

// grow joins on a rank without a group, and elsewhere calls Grow until it returns a new one.
func (c *cluster) grow(rank int) error {
	g := c.groups[rank]
	if g == nil {
		return c.join(rank)
	}

	for {
		next, err := g.Grow(c.t.Context())
		if err != nil {
			return err
		}
		if next != g {
			return c.replace(rank, next)
		}
		<-time.After(growInterval)
	}
}

// requireBlame stops the test unless each error wraps kind and holds the rank culprit responsible.
func requireBlame(t *testing.T, culprit int, kind error, errs ...error) {
	t.Helper()
	for _, err := range errs {
		var failure *allreduce.RankError
		require.ErrorIs(t, err, kind)
		require.ErrorAs(t, err, &failure)
		require.Equal(t, culprit, failure.Rank, "%v", err)
	}
}

// TestRecoveryOnEachTransport takes a job through a crash, a replacement and an eviction.
func TestRecoveryOnEachTransport(t *testing.T) {
	onEachTransport(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		sum := func(rank int) error { return checkSum(t.Context(), c.groups[rank], make([]int, 10_000), 1) }
		c.requireOn(sum, 0, 1, 2)

		c.crash(0)
		requireBlame(t, 0, allreduce.ErrPeerLost, c.on(sum, 1, 2)...)
		c.requireOn(c.shrink, 1, 2)
		c.requireOn(sum, 1, 2)

		c.requireOn(c.grow, 0, 1, 2)
		assert.Equal(t, 3, c.groups[0].Size())
		c.requireOn(sum, 0, 1, 2)

		c.requireOn(func(rank int) error { return c.shrinkExcluding(rank, 2) }, 0, 1)
		c.requireOn(sum, 0, 1)
		assert.ErrorIs(t, c.shrink(2), allreduce.ErrEvicted)
	})
}

// TestShrinkExcludesStuckRank has rank 0 stay alive without calling Shrink.
func TestShrinkExcludesStuckRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		before := c.groups[0].Members()

		// Shrink waits for every live rank, and names the first that is missing.
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := c.groups[2].Shrink(ctx)
		requireBlame(t, 0, context.DeadlineExceeded, err)

		const noSuchRank = 3
		require.ErrorIs(t, c.shrinkExcluding(2, noSuchRank), allreduce.ErrInvalid)

		// It is enough that one rank excludes rank 0.
		shrink := func(rank int) error {
			if rank == 2 {
				return c.shrinkExcluding(rank, 0)
			}
			return c.shrink(rank)
		}
		c.requireOn(shrink, 1, 2)
		c.requireOn(c.barrier, 1, 2)

		g := c.groups[2]
		assert.Equal(t, 2, g.Generation())
		assert.Equal(t, before[:1], g.Lost())
		assert.Equal(t, before[2].ID, g.MemberID())
		assert.Equal(t, allreduce.Member{ID: before[2].ID, Rank: 1, LaunchRank: 2, Host: before[2].Host}, g.Members()[1])

		assert.ErrorIs(t, c.shrink(0), allreduce.ErrEvicted)
		assert.Error(t, c.barrier(0))
	})
}

func TestAgreeWithLateRank(t *testing.T) {
	for _, tc := range []struct {
		name      string
		opTimeout time.Duration
		abort     bool
		want      error
	}{
		{name: "healthy"},
		{name: "within OpTimeout", opTimeout: time.Hour},
		{name: "beyond OpTimeout", opTimeout: 3 * time.Minute, want: allreduce.ErrTimeout},
		{name: "aborted", abort: true, want: allreduce.ErrTimeout},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.OpTimeout = tc.opTimeout
				c := newCluster(t, 2, cfg)
				if tc.abort {
					c.groups[0].Abort(errors.New("a failure"))
				}

				errs := c.on(func(rank int) error {
					if rank == 1 {
						<-time.After(5 * time.Minute)
					}
					return errorOf(c.groups[rank].Agree(t.Context(), 1))
				}, 0, 1)
				assert.ErrorIs(t, errs[0], tc.want)
				assert.NoError(t, errs[1])
			})
		})
	}
}

// TestAgreeDespiteFailure checks that Agree works in an aborted group, and that Shrink respects MinSize.
func TestAgreeDespiteFailure(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 3
		c := newCluster(t, 4, cfg)

		// Each rank clears its own bit, so the result shows which ranks took part.
		agreeOn := func(want uint64) func(int) error {
			return func(rank int) error {
				got, err := c.groups[rank].Agree(t.Context(), 0b11111&^(1<<rank))
				assert.Equal(t, want, got)
				return err
			}
		}
		c.requireOn(agreeOn(0b10000), 0, 1, 2, 3)

		c.crash(0)
		errs := c.on(c.barrier, 1, 2, 3)
		requireBlame(t, 0, allreduce.ErrPeerLost, errs...)
		c.requireOn(agreeOn(0b10001), 1, 2, 3)
		c.requireOn(c.shrink, 1, 2, 3)

		c.crash(3)
		start := time.Now()
		for _, err := range c.on(c.shrink, 1, 2) {
			assert.ErrorIs(t, err, allreduce.ErrTooFewRanks)
		}
		assert.Equal(t, defaultJoinTimeout, time.Since(start), "wait for a replacement")
	})
}

// failOnLog fails the test if anything is logged.
type failOnLog struct{ t *testing.T }

func (w failOnLog) Write(b []byte) (int, error) {
	w.t.Errorf("unexpected warning: %s", b)
	return len(b), nil
}

// TestGrowBeyondInitialSize adds launch rank 5 to a job of two ranks, which must not log any warning.
func TestGrowBeyondInitialSize(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.Logger = slog.New(slog.NewTextHandler(failOnLog{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))
		c := newCluster(t, 2, cfg)

		// A newcomer fails if the members do not admit it, or if its rank is taken.
		c.cfg.Logger = discard // it warns while it waits
		start := time.Now()
		assert.ErrorContains(t, c.join(5), "neither called Grow")
		assert.Equal(t, defaultJoinTimeout, time.Since(start))
		c.cfg.Logger = cfg.Logger

		duplicate := c.cfg
		duplicate.Rank = 1
		duplicate.Store = c.store.Client()
		_, err := allreduce.Join(t.Context(), duplicate)
		assert.ErrorContains(t, err, "each process needs its own rank")

		c.requireOn(c.grow, 0, 1, 5)
		c.requireOn(c.barrier, 0, 1, 5)
		assert.Equal(t, 2, c.groups[5].Rank())
	})
}

// TestGrowWaitsForMessages checks that a buffered message is not lost with the group that it was sent in.
func TestGrowWaitsForMessages(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		warned := make(chan struct{})
		cfg.Logger = closeOnWarning(warned)
		c := newCluster(t, 2, cfg)
		receiver := c.groups[1]
		require.NoError(t, allreduce.Send(t.Context(), c.groups[0], []int{7}, 1))

		var receiving sync.WaitGroup
		receiving.Go(func() {
			<-warned
			assert.NoError(t, allreduce.Recv(t.Context(), receiver, []int{0}, 0))
		})
		c.requireOn(c.grow, 0, 1, 2)
		receiving.Wait()
		c.requireOn(c.barrier, 0, 1, 2)
	})
}

// A writerFunc is called for each write.
type writerFunc func()

func (f writerFunc) Write(b []byte) (int, error) {
	f()
	return len(b), nil
}

// TestGrowRejectsDifferentSettings checks that the newcomer fails before the members notice it.
func TestGrowRejectsDifferentSettings(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 2, cfg)
		c.cfg.Tuning.Conns = 2

		err := c.join(2)
		require.ErrorIs(t, err, allreduce.ErrConfigMismatch)
		require.ErrorContains(t, err, "connections per peer")
		c.requireOn(c.barrier, 0, 1)
		assert.Equal(t, 1, c.groups[0].Generation())
	})
}

// TestStoreSizeIsConstant replaces one rank after another. The store must not grow with the number of
// replacements, and must be empty at the end. Each crash also leaves a subgroup behind.
func TestStoreSizeIsConstant(t *testing.T) {
	testenv.Long(t)
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		var first rdzv.Stats
		for i := range costlyIterations(20, 1000) {
			victim := i % 3
			var victimsSubgroup *allreduce.Group
			createSubgroup := func(rank int) error {
				sub, err := c.groups[rank].Sub(t.Context(), []int{victim})
				if rank == victim {
					victimsSubgroup = sub
				}
				return err
			}
			c.requireOn(createSubgroup, 0, 1, 2)

			c.crash(victim)
			victimsSubgroup.Close() // can no longer reach the store
			c.requireOn(c.shrink, (victim+1)%3, (victim+2)%3)
			c.requireOn(c.grow, 0, 1, 2)

			if i == 0 {
				first = c.store.Stats()
			}
			require.Less(t, c.store.Stats().Bytes, 3*first.Bytes, "after %d replacements", i+1)
		}
		t.Logf("after the first replacement: %+v; after the last: %+v", first, c.store.Stats())

		c.close()
		assert.Zero(t, c.store.Stats())
	})
}

// TestLeave checks that a rank that closes the group fails only the operations that need it. It covers
// ranks that were never connected, with and without the store.
func TestLeave(t *testing.T) {
	for _, storeLost := range []bool{false, true} {
		for _, leaver := range []int{0, 2} { // the dialing and the accepting side
			t.Run(fmt.Sprintf("storeLost=%v/rank=%d", storeLost, leaver), func(t *testing.T) {
				check := func(t *testing.T, cfg allreduce.Config) { checkLeave(t, cfg, storeLost, leaver) }
				inVirtualTime(t, check)
				if !testing.Short() {
					onEachTransport(t, check)
				}
			})
		}
	}
}

func checkLeave(t *testing.T, cfg allreduce.Config, storeLost bool, leaver int) {
	opposite := func(rank int) int { return (rank + 2) % 4 } // not a ring neighbor

	c := newCluster(t, 4, cfg)
	if storeLost {
		c.store.Close()
	}
	require.NoError(t, c.groups[leaver].Close())

	exchange := func(rank int) error {
		return c.groups[rank].Do(t.Context(), exchangeRequest([]int{0}, []int{1}, opposite(rank)))
	}
	c.requireOn(exchange, 1, 3) // they are opposite each other, and the leaver is 0 or 2

	err := allreduce.Recv(t.Context(), c.groups[opposite(leaver)], []int{0}, leaver)
	kind := allreduce.ErrPeerLeft
	if storeLost && !errors.Is(err, kind) { // without the store, leaving can look like a crash
		kind = allreduce.ErrPeerLost
	}
	requireBlame(t, leaver, kind, err)

	if storeLost {
		require.ErrorIs(t, c.shrink(1), allreduce.ErrStoreLost)
	} else {
		c.requireOn(c.shrink, 1, opposite(leaver), 3)
	}
}

// TestSubgroupShrinks checks that a subgroup keeps its order when it shrinks, and that MinSize does not
// apply to it.
func TestSubgroupShrinks(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 3
		c := newCluster(t, 3, cfg)
		reverseOrder := func(rank int) error {
			sub, err := c.groups[rank].Split(t.Context(), 0, -rank)
			if err != nil {
				return err
			}
			return c.replace(rank, sub)
		}
		c.requireOn(reverseOrder, 0, 1, 2)

		c.crash(1)
		c.requireOn(c.shrink, 0, 2)
		assert.Equal(t, 1, c.groups[0].Rank())
	})
}

// TestSplitNamesStraggler calls Split on only one of two ranks.
func TestSplitNamesStraggler(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.OpTimeout = opTimeout
		c := newCluster(t, 2, cfg)
		start := time.Now()
		_, err := c.groups[0].Split(t.Context(), 0, 0)
		requireBlame(t, 1, allreduce.ErrTimeout, err)
		assertTimedOutAfter(t, start, opTimeout)
	})
}

// TestBrokenLink keeps rank 1 from connecting to rank 3, while both are alive. Shrink must keep all ranks
// if the link recovers, and evict one end if it does not.
func TestBrokenLink(t *testing.T) {
	for name, permanent := range map[string]bool{"transient": false, "permanent": true} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				const transientFailures = 2
				var dials atomic.Int32
				brokenLink := faultyDriver{dial: func(rank, peer int) error {
					if rank != 1 || peer != 3 {
						return nil
					}
					attempt := dials.Add(1)
					if permanent || attempt <= transientFailures {
						return &transport.OpError{Op: "dial", Peer: peer, Err: errors.New("no route")}
					}
					return nil
				}}

				// Join succeeds, because ranks 1 and 3 are not ring neighbors.
				cfg.Drivers = withFaultAndNoFallback(cfg.Drivers[0], brokenLink)
				c := newCluster(t, 4, cfg)
				unbuffered := make([]byte, allreduce.MaxBufferedSend+1)
				require.ErrorContains(t, allreduce.Send(t.Context(), c.groups[1], unbuffered, 3), "no route")

				errs := c.on(c.shrink, 0, 1, 2, 3)
				survivors := 4
				if permanent {
					require.ErrorIs(t, errs[3], allreduce.ErrEvicted)
					survivors = 3
				}
				requireNoErrors(t, errs[:survivors])
				assert.Equal(t, survivors, c.groups[0].Size())
			})
		})
	}
}

// A lateDriver does not open the transport of a link test in time while stalls is set. That is the second transport
// that each rank of a new group opens.
type lateDriver struct {
	transport.Driver
	stalls *atomic.Bool
	opened *[3]atomic.Int32 // by rank, since stalls was set
}

func (d lateDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if d.stalls.Load() && d.opened[id.Rank].Add(1) == 2 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return d.Driver.Open(ctx, id)
}

// The join timeout expires when the ranks have already voted, and are connecting.
func TestShrinkCanBeRepeatedAfterTimeoutWhileConnecting(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		var stalls atomic.Bool
		cfg.Drivers = []transport.Driver{lateDriver{Driver: cfg.Drivers[0], stalls: &stalls, opened: new([3]atomic.Int32)}}
		c := newCluster(t, 3, cfg)
		require.ErrorIs(t, withinStallLimit(t, c.groups[0], runBarrier), allreduce.ErrTimeout)
		excludeLast := func(rank int) error { return c.shrinkExcluding(rank, 2) }

		stalls.Store(true)
		for _, err := range c.on(excludeLast, 0, 1) {
			assert.ErrorIs(t, err, allreduce.ErrTimeout)
		}

		stalls.Store(false)
		c.requireOn(excludeLast, 0, 1)
	})
}

// A receive that reaches its deadline aborts nothing, but a broken link may be the reason why its message has not come.
func TestShrinkTestsLinksAfterDeadlineOfReceive(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		brokenLink := faultyDriver{dial: func(rank, peer int) error {
			if rank == 1 && peer == 3 { // which are not ring neighbors
				return &transport.OpError{Op: "dial", Peer: peer, Err: errors.New("no route")}
			}
			return nil
		}}
		cfg.Drivers = withFaultAndNoFallback(cfg.Drivers[0], brokenLink)
		c := newCluster(t, 4, cfg)

		require.ErrorIs(t, withinStallLimit(t, c.groups[0], receiveFrom(1)), allreduce.ErrWithdrawn)
		c.on(c.shrink, 0, 1, 2, 3)
		assert.Equal(t, 3, c.groups[0].Size())
	})
}

// TestChildProcessJoinsAlone checks that a private group ignores the environment of a job, as a process
// that a rank has started would inherit it.
func TestChildProcessJoinsAlone(t *testing.T) {
	testenv.SetHome(t)
	t.Setenv("RINGO_STORE", "ringo://127.0.0.1:1")
	t.Setenv("RINGO_MIN_SIZE", "4")
	g, err := allreduce.Join(t.Context(), allreduce.Config{WorldSize: 1})
	require.NoError(t, err)
	require.NoError(t, g.Close())
}
