package allreduce_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// The tests in this file make a second call while a first one is waiting for the store. If the second call spins or
// blocks on a sync.Mutex, virtual time stops and the test hangs.

const storeDelay = 10 * time.Millisecond

// A slowStore takes storeDelay for each transaction.
type slowStore struct{ rendezvous.Store }

func (s slowStore) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	if !sleep.For(ctx, storeDelay) {
		return false, ctx.Err()
	}
	return s.Store.Txn(ctx, conds, ops...)
}

// withSlowStore runs test on a group of two, and passes it a configuration with which rank 0 can join again.
func withSlowStore(t *testing.T, test func(t *testing.T, groups []*allreduce.Group, first allreduce.Config)) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.WorldSize = 2
		cfg.Logger = discard
		configs := sameConfigs(2, cfg)
		for rank, client := range attachStore(configs) {
			configs[rank].Store = slowStore{client}
		}
		test(t, joinGroups(t, configs), configs[0])
	})
}

// assertSleeps checks that virtual time advances during call. Otherwise a test would also pass if its two calls
// did not overlap.
func assertSleeps(t *testing.T, call func()) {
	t.Helper()
	start := time.Now()
	call()
	assert.Positive(t, time.Since(start), "the call did not wait")
}

func TestMessagesSleepDuringAbort(t *testing.T) {
	calls := map[string]func(ctx context.Context, g *allreduce.Group) error{
		"Send": func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.Send(ctx, g, []byte{1}, 1)
		},
		"TryProbe": func(_ context.Context, g *allreduce.Group) error {
			_, _, err := g.TryProbe(1, 0)
			return err
		},
	}

	for name, call := range sorted(calls) {
		t.Run(name, func(t *testing.T) {
			withSlowStore(t, func(t *testing.T, groups []*allreduce.Group, _ allreduce.Config) {
				g := groups[0]
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(time.Second, cancel)

				var sending sync.WaitGroup
				defer sending.Wait()
				sending.Go(func() { assert.ErrorIs(t, allreduce.Send(ctx, g, make([]byte, 8<<20), 1), context.Canceled) })

				time.Sleep(time.Second + storeDelay/2) //nolint:forbidigo // virtual time
				assertSleeps(t, func() { assert.Error(t, call(t.Context(), g)) })
			})
		})
	}
}

func TestCloseSleepsDuringAbortOfShrink(t *testing.T) {
	withSlowStore(t, func(t *testing.T, groups []*allreduce.Group, _ allreduce.Config) {
		var shrinking sync.WaitGroup
		defer shrinking.Wait()
		shrinking.Go(func() {
			_, err := groups[0].Shrink(t.Context())
			assert.Error(t, err)
		})

		time.Sleep(time.Second) //nolint:forbidigo // virtual time
		assertSleeps(t, func() { _ = groups[0].Close() })
	})
}

// A second Join reuses the rank of the aborted group, so it announces that group's departure first.
func TestCloseSleepsDuringSecondJoin(t *testing.T) {
	withSlowStore(t, func(t *testing.T, groups []*allreduce.Group, first allreduce.Config) {
		groups[0].Abort(errors.New("disk full"))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var joining sync.WaitGroup
		defer joining.Wait()
		joining.Go(func() {
			_, err := allreduce.Join(ctx, first)
			assert.Error(t, err) // rank 1 does not join again
		})

		time.Sleep(storeDelay / 2) //nolint:forbidigo // virtual time
		assertSleeps(t, func() { assert.ErrorIs(t, groups[0].Close(), allreduce.ErrAborted) })
	})
}
