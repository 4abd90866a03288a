package allreduce_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
)

// In each case, the timeout of rank 0 names rank 1, whose receive from rank 2 is a real wait but looks like a listener.
func TestRecoverKeepsWronglyNamedRank(t *testing.T) {
	tests := map[string]struct {
		wait        rankFunc // of rank 1
		collectives int      // that follow the beginning of that wait
		delay       time.Duration
	}{
		"early receiver":        {wait: receiveFrom(2), collectives: 100},
		"idle worker":           {wait: idly(receiveFrom(2))},
		"sender is in the call": {wait: receiveFrom(2), collectives: 1, delay: stallLimit - time.Second},
	}

	for name, test := range sorted(tests) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				var log warningLog
				cfg.Logger = log.logger()
				c := newCluster(t, 3, cfg)

				waits := make([]<-chan error, 3)
				waits[1] = inBackground(t, c.groups[1], test.wait)
				for range test.collectives {
					c.requireOn(c.barrier, 0, 1, 2)
				}
				waits[2] = inBackground(t, c.groups[2], func(ctx context.Context, g *allreduce.Group) error {
					if test.delay == 0 {
						return receiveFrom(0)(ctx, g)
					}
					<-time.After(test.delay)
					return g.Barrier(ctx)
				})

				timeout := withinStallLimit(t, c.groups[0], receiveFrom(1))
				requireBlame(t, 1, allreduce.ErrTimeout, timeout)

				start := time.Now()
				c.requireOn(func(rank int) error {
					if rank == 0 {
						return c.recover(0, timeout)
					}
					return c.recover(rank, <-waits[rank])
				}, 0, 1, 2)

				assertTook(t, start, 0)
				assert.Equal(t, []int{0, 1, 2}, launchRanksOf(c.groups[0]))
				assert.Empty(t, log.matching("evicted"))
			})
		})
	}
}

// Rank 1 is computing when a timeout names it, and calls Recover some time after the others.
func TestRecoverWaitsBrieflyForNamedRank(t *testing.T) {
	for delay, stays := range map[time.Duration]bool{1500 * time.Millisecond: true, 5 * time.Second: false} {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			var log warningLog
			cfg.Logger = log.logger()
			cfg.OpTimeout = stallLimit
			c := newCluster(t, 3, cfg)

			late := inBackground(t, c.groups[1], func(context.Context, *allreduce.Group) error {
				<-time.After(stallLimit + delay)
				return c.recoverFromBarrier(1)
			})
			c.requireOn(c.recoverFromBarrier, 0, 2)

			if stays {
				require.NoError(t, <-late)
				assert.Empty(t, log.matching("evicted"))
				return
			}
			require.ErrorIs(t, <-late, allreduce.ErrEvicted)
			assert.Equal(t, []int{1}, log.evicted("named by a timeout"))
		})
	}
}

func TestShrinkLogsEvictionsButNotDepartures(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		var log warningLog
		cfg.Logger = log.logger()
		c := newCluster(t, 4, cfg)
		require.NoError(t, c.groups[3].Close())

		c.requireOn(func(rank int) error {
			next, err := c.groups[rank].Shrink(t.Context(), 0)
			if err != nil {
				return err
			}
			return c.replace(rank, next)
		}, 1, 2)

		assert.Equal(t, []int{0}, log.evicted("excluded by rank 1 in Shrink"))
		assert.Len(t, log.matching("evicted"), 1)
	})
}
