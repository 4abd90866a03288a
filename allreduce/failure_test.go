package allreduce_test

import (
	"context"
	"iter"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// TestCancel checks that a canceled context on one rank fails the collective on all of them.
func TestCancel(t *testing.T) {
	onEachTransport(t, func(t *testing.T, cfg allreduce.Config) {
		errs := runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				ctx = alreadyCanceled(ctx)
			}
			return allreduce.AllReduce(ctx, g, make([]float32, 1<<20), reduce.Sum)
		})

		for rank, err := range errs {
			assert.ErrorContains(t, err, "rank 1", "rank %d", rank)
			assert.ErrorContains(t, err, "context canceled", "rank %d", rank)
		}
	})
}

// TestBuffersAfterError checks that no peer writes to a buffer after a failed collective has
// returned. Rank 0 is canceled while rank 1, whose operator is slow, is still writing results directly
// into rank 0's buffer.
func TestBuffersAfterError(t *testing.T) {
	leak.Check(t)
	fast := reduce.Func("slow sum", true, func(in, inout []float32) {}) // the ranks' operators need the same name

	for _, name := range sample(testenv.Rand(t), 1, []string{"shm", "inproc"}) {
		rank0Ctx, cancelRank0 := context.WithCancel(t.Context())
		defer cancelRank0()
		marked := make(chan struct{})
		rank1Returned := make(chan struct{})
		slow := reduce.Func("slow sum", true, func(in, inout []float32) {
			cancelRank0()
			select {
			case <-marked:
			case <-time.After(10 * time.Millisecond):
			}
			for i := range inout {
				inout[i] += in[i] + 1 // changes any value
			}
		})

		runGroup(t, 2, using(driverNamed(name)), func(ctx context.Context, g *allreduce.Group) error {
			x, err := allreduce.Alloc[float32](g, 8<<20)
			if !assert.NoError(t, err, name) {
				return err
			}
			defer allreduce.Free(g, x)

			if g.Rank() == 1 {
				defer close(rank1Returned)
				return allreduce.AllReduce(ctx, g, x, slow)
			}

			err = allreduce.AllReduce(rank0Ctx, g, x, fast)
			assert.Error(t, err, "%s: AllReduce completed despite the cancellation", name)

			const mark = 42
			for i := range x {
				x[i] = mark
			}
			close(marked)
			<-rank1Returned
			if i := indexOfOther(x, mark); i >= 0 {
				t.Errorf("%s: element %d was written after the call had returned", name, i)
			}
			return nil
		})
	}
}

// slowQueryStore delays the results of status queries until resume is closed. A rank makes such a
// query to find the straggler when its operation times out.
type slowQueryStore struct {
	rendezvous.Store
	onQuery func()
	resume  <-chan struct{}
}

func (s slowQueryStore) Watch(ctx context.Context, prefix string) iter.Seq2[rendezvous.Update, error] {
	if strings.HasSuffix(prefix, "/gen/") {
		s.onQuery()
		<-s.resume
	}
	return s.Store.Watch(ctx, prefix)
}

// TestConsecutiveStragglers checks that a stale status query does not blame the straggler of one
// collective for the timeout of the next:
//
//  1. Rank 2 stays out of the first barrier until another rank has timed out and sent a query.
//  2. The first barrier succeeds, because the replies are held back.
//  3. Rank 1 releases the replies and stays out of the second barrier, so it deserves the blame.
func TestConsecutiveStragglers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		queried := make(chan struct{})
		releaseReplies := make(chan struct{})
		onQuery := sync.OnceFunc(func() { close(queried) })

		cfg.OpTimeout = 200 * time.Millisecond // before the query with which waiting ranks compare their calls
		cfg.Drivers = []transport.Driver{inprocDriver()}
		configs := sameConfigs(3, cfg)
		for rank, client := range attachStore(configs) {
			configs[rank].Store = slowQueryStore{Store: client, onQuery: onQuery, resume: releaseReplies}
		}

		var leftFirst, leftSecond sync.WaitGroup
		leftFirst.Add(3)
		leftSecond.Add(2) // rank 1 never enters it
		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 2 {
				<-queried
			}
			assert.NoError(t, g.Barrier(ctx), "rank %d", g.Rank())
			leftFirst.Done()

			if g.Rank() == 1 {
				leftFirst.Wait()
				close(releaseReplies)
			} else {
				assert.ErrorContains(t, g.Barrier(ctx), "not entered by rank 1;", "rank %d", g.Rank())
				leftSecond.Done()
			}

			leftSecond.Wait() // a rank that closed the group earlier would change the error
			return nil
		}))
	})
}

// TestErrorNamesCurrentStraggler checks that an error names the rank that is still missing, not one
// that arrived during the wait. Rank 0 enters first, rank 1 follows, and rank 2 never does.
func TestErrorNamesCurrentStraggler(t *testing.T) {
	for _, name := range sample(testenv.Rand(t), 1, []string{"shm", "inproc"}) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			var first atomic.Pointer[allreduce.Group]
			gaveUp := make(chan struct{})

			errs := runGroup(t, 3, using(driverNamed(name)), func(ctx context.Context, g *allreduce.Group) error {
				x := make([]float32, 10)
				switch g.Rank() {
				case 0:
					defer close(gaveUp)
					callCtx, cancel := context.WithCancel(ctx)
					defer cancel()
					go func() {
						awaitWaitingFor(ctx, &first, 2)
						cancel()
					}()

					first.Store(g)
					return allreduce.AllReduce(callCtx, g, x, reduce.Sum)
				case 1:
					awaitWaitingFor(ctx, &first, 1)
					return allreduce.AllReduce(ctx, g, x, reduce.Sum)
				default:
					<-gaveUp
					return nil
				}
			})

			assert.ErrorIs(t, errs[0], context.Canceled)
			assert.ErrorContains(t, errs[0], "rank 0 was waiting for rank 2")
		})
	}
}

// TestTimeoutNamesStraggler checks that a timeout names the operation and the rank that has not
// entered it.
func TestTimeoutNamesStraggler(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		const ranks, straggler = 4, 2
		var others sync.WaitGroup
		others.Add(ranks - 1)

		cfg.OpTimeout = opTimeout
		errs := runGroup(t, ranks, cfg, func(ctx context.Context, g *allreduce.Group) error {
			err := g.Barrier(ctx) // operation #1
			if g.Rank() == straggler {
				others.Wait()
				return err
			}

			defer others.Done()
			if err != nil {
				return err
			}
			defer assertTimedOutAfter(t, time.Now(), opTimeout)
			return allreduce.AllReduce(ctx, g, make([]float32, 100), reduce.Sum)
		})

		for rank, err := range errs {
			if rank != straggler {
				assert.ErrorIs(t, err, allreduce.ErrTimeout, "rank %d", rank)
				assert.ErrorContains(t, err, "not entered by rank 2", "rank %d", rank)
				assert.ErrorContains(t, err, "allreduce #2", "rank %d", rank)
			}
		}
	})
}

// TestTimeoutOnHosts checks that a timeout reaches ranks that wait on shared memory as well as
// ranks that wait for messages.
func TestTimeoutOnHosts(t *testing.T) {
	test := func(t *testing.T, cfg allreduce.Config, virtual bool) {
		const straggler = 1
		var others sync.WaitGroup
		others.Add(3)

		errs := runOnHosts(t, []int{2, 2}, cfg, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == straggler {
				others.Wait()
				return nil
			}
			defer others.Done()
			if virtual {
				defer assertTimedOutAfter(t, time.Now(), cfg.OpTimeout)
			}
			return allreduce.AllReduce(ctx, g, make([]float32, 1000), reduce.Sum)
		})

		for rank, err := range errs {
			if rank != straggler {
				assert.ErrorContains(t, err, "not entered by rank 1;", "rank %d", rank)
			}
		}
	}

	t.Run("virtual", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			cfg.OpTimeout = opTimeout
			test(t, cfg, true)
		})
	})
	t.Run("tcp", func(t *testing.T) {
		testenv.NeedTimed(t)
		leak.Check(t)
		test(t, allreduce.Config{OpTimeout: 300 * time.Millisecond}, false)
	})
}

// TestTimeoutOnEachTransport checks that a timeout interrupts each transport's wait. Only rank 0 makes a call,
// so there is no healthy operation that the short timeout could hit.
func TestTimeoutOnEachTransport(t *testing.T) {
	x := make([]float32, 1000)
	requests := map[string]allreduce.Request{
		"collective": allreduce.AllReduceRequest(x, x, reduce.Sum),
		"receive":    allreduce.RecvRequest(x, 1),
	}
	for name, request := range sorted(requests) {
		t.Run(name, func(t *testing.T) {
			onEachTransport(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.OpTimeout = 50 * time.Millisecond
				c := newCluster(t, 2, cfg)
				requireBlame(t, 1, allreduce.ErrTimeout, c.groups[0].Do(t.Context(), request))
			})
		})
	}
}
