package allreduce_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// joinInBackground starts the Join of rank, and returns the channel on which its result arrives.
func (c *cluster) joinInBackground(rank int) <-chan error {
	result := make(chan error, 1)
	go func() { result <- c.join(rank) }()
	return result
}

// newClusterWithSpares returns a cluster of size members, and the pending Joins of its spares by launch rank.
func newClusterWithSpares(t *testing.T, size, spares int, cfg allreduce.Config) (*cluster, map[int]<-chan error) {
	cfg.Spares = spares
	c := newCluster(t, 0, cfg)
	c.cfg.WorldSize = size + spares
	pending := map[int]<-chan error{}
	for rank := size; rank < size+spares; rank++ {
		pending[rank] = c.joinInBackground(rank)
	}
	requireNoErrors(t, concurrently(size, c.join))
	return c, pending
}

func TestSpareTakesThePlaceOfAFailedRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c, pending := newClusterWithSpares(t, 3, 1, cfg)
		before := c.groups[0]
		require.Equal(t, 3, before.Size())

		// A spare that is not ready at the time of Shrink is admitted by Grow instead. The simulation of package
		// membership checks that a ready one takes no second step.
		replace := func(rank int) error {
			if err := c.shrink(rank); err != nil || c.groups[rank].Size() == 3 {
				return err
			}
			return c.grow(rank)
		}
		c.crash(1)
		c.requireOn(replace, 0, 2)
		require.NoError(t, <-pending[3])
		c.requireOn(c.barrier, 0, 2, 3)

		g := c.groups[3]
		assert.Equal(t, allreduce.Member{ID: g.MemberID(), Rank: 1, LaunchRank: 3, Host: g.Members()[1].Host, Late: true}, g.Members()[1])
		assert.Equal(t, 2, c.groups[2].Rank())
		assert.False(t, g.Members()[2].Late)
		assert.Greater(t, g.Fence(), before.Fence())

		// The restarted rank finds its place taken, and replaces the next one that fails.
		restarted := c.joinInBackground(1)
		c.crash(0)
		c.requireOn(replace, 2, 3)
		require.NoError(t, <-restarted)
		assert.Equal(t, 0, c.groups[1].Rank())
		c.requireOn(c.barrier, 1, 2, 3)
	})
}

func TestSpareOfFinishedJob(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c, pending := newClusterWithSpares(t, 2, 2, cfg)
		c.close()
		assert.ErrorIs(t, <-pending[2], allreduce.ErrFinished)
		assert.ErrorIs(t, <-pending[3], allreduce.ErrFinished)
	})
}

func TestReplacementOfFinishedJob(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		c.crash(2)
		c.requireOn(c.shrink, 0, 1)
		fence := c.groups[0].Fence()
		c.close()
		require.ErrorIs(t, c.join(2), allreduce.ErrFinished)

		// The same ID can still be used for another run.
		c.requireOn(c.join, 0, 1, 2)
		assert.Equal(t, 1, c.groups[2].Generation())
		assert.Greater(t, c.groups[2].Fence(), fence)
		assert.False(t, c.groups[2].Members()[2].Late)
	})
}

// A replacement checks every 2 s whether the job has finished. It must get ErrFinished even if its join timeout
// is shorter than that interval.
func TestReplacementWithShortTimeoutSeesJobFinish(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 2, cfg)
		c.crash(1)
		c.requireOn(c.shrink, 0)

		replacement := c.cfg
		replacement.Rank = 1
		replacement.Store = c.store.Client()
		replacement.JoinTimeout = 100 * time.Millisecond
		result := make(chan error)
		go func() {
			_, err := allreduce.Join(membership.WaitWhileRunning(t.Context()), replacement)
			result <- err
		}()

		<-time.After(3250 * time.Millisecond)
		c.close()
		assert.ErrorIs(t, <-result, allreduce.ErrFinished)
	})
}

func TestShrinkWaitsForReplacementBelowMinSize(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		waiting := make(chan struct{})
		cfg.MinSize = 3
		cfg.Logger = closeOnWarning(waiting)
		c := newCluster(t, 3, cfg)

		c.crash(1)
		shrinkOrJoin := func(rank int) error {
			if rank != 1 {
				return c.shrink(rank)
			}
			<-waiting
			return c.join(rank)
		}
		c.requireOn(shrinkOrJoin, 0, 1, 2)
		assert.Equal(t, 3, c.groups[0].Size())
		c.requireOn(c.barrier, 0, 1, 2)
	})
}

// closeOnWarning returns a logger that closes warned at its first warning.
func closeOnWarning(warned chan struct{}) *slog.Logger {
	w := writerFunc(sync.OnceFunc(func() { close(warned) }))
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// A hangingDriver blocks in one call of Open, and ignores its context.
type hangingDriver struct {
	transport.Driver
	countdown        atomic.Int32
	stalled, release chan struct{}
}

func (d *hangingDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if d.countdown.Add(-1) == 0 {
		close(d.stalled)
		<-d.release
		return nil, errors.New("the device does not respond")
	}
	return d.Driver.Open(ctx, id)
}

func TestHungJoinerCostsNoMember(t *testing.T) {
	for name, call := range map[string]int32{"while preparing": 1, "after its admission": 2} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 2, cfg)
				driver := &hangingDriver{Driver: cfg.Drivers[0], stalled: make(chan struct{}), release: make(chan struct{})}
				driver.countdown.Store(call)
				c.cfg.Drivers = []transport.Driver{driver}
				joined := c.joinInBackground(2)

				if admitted := call > 1; admitted {
					c.requireOn(c.grow, 0, 1)
				} else {
					<-driver.stalled
					c.requireOn(func(rank int) error {
						next, err := c.groups[rank].Grow(t.Context())
						assert.Same(t, c.groups[rank], next)
						return err
					}, 0, 1)
				}
				assert.Equal(t, 2, c.groups[0].Size())
				c.requireOn(c.barrier, 0, 1)

				<-driver.stalled // which also orders the accesses to c.clients
				c.clients[2].Crash()
				close(driver.release)
				assert.Error(t, <-joined)
			})
		})
	}
}

func TestEvictionReachesDerivedGroups(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		var grandchildren [3]*allreduce.Group
		c.requireOn(func(rank int) error {
			child, err := c.groups[rank].Split(t.Context(), 0, 0)
			if err != nil {
				return err
			}
			defer child.Close() // the eviction must get past a group that is closed
			grandchildren[rank], err = child.Split(t.Context(), min(rank, 1), 0)
			return errors.Join(err, child.Barrier(t.Context()))
		}, 0, 1, 2)
		defer func() {
			for _, g := range grandchildren {
				g.Close()
			}
		}()

		c.requireOn(func(rank int) error { return c.shrinkExcluding(rank, 2) }, 0, 1)

		// Rank 2 never enters the barrier.
		requireBlame(t, 1, allreduce.ErrPeerLost, grandchildren[1].Barrier(t.Context()))
		alone, err := grandchildren[1].Shrink(t.Context())
		require.NoError(t, err)
		defer alone.Close()
		assert.Equal(t, 1, alone.Size())

		_, err = grandchildren[2].Shrink(t.Context())
		assert.ErrorIs(t, err, allreduce.ErrEvicted)
		assert.NoError(t, grandchildren[0].Barrier(t.Context()))
	})
}

// A failingStore rejects transactions for as long as its channel is open.
type failingStore struct {
	rendezvous.Store
	repaired *atomic.Pointer[chan struct{}]
}

func (s failingStore) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	select {
	case <-*s.repaired.Load():
		return s.Store.Txn(ctx, conds, ops...)
	default:
		return false, errors.New("database space exceeded")
	}
}

func TestStoreErrorIsTemporary(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		var repaired atomic.Pointer[chan struct{}]
		healthy := make(chan struct{})
		close(healthy)
		repaired.Store(&healthy)

		// The operator acts on the first warning.
		outage := make(chan struct{})
		cfg.Logger = closeOnWarning(outage)
		c := newCluster(t, 0, cfg)
		c.requireOn(func(rank int) (err error) {
			cfg := c.cfg
			cfg.Rank = rank
			cfg.WorldSize = 3
			c.clients[rank] = c.store.Client()
			cfg.Store = failingStore{Store: c.clients[rank], repaired: &repaired}
			c.groups[rank], err = allreduce.Join(t.Context(), cfg)
			return err
		}, 0, 1, 2)

		repaired.Store(&outage)
		c.crash(2)
		c.requireOn(c.shrink, 0, 1)
		c.requireOn(c.barrier, 0, 1)
	})
}

func TestSparesAreValidated(t *testing.T) {
	for _, cfg := range []allreduce.Config{{Spares: -1}, {Spares: 3}, {Spares: 1, MinSize: 3}} {
		cfg.WorldSize = 3
		cfg.Store = rdzv.NewMemory()
		_, err := allreduce.Join(t.Context(), cfg)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
	}
}
