package allreducetest_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// A recordingT collects the failures of a test that is expected to fail.
type recordingT struct {
	testing.TB

	mu       sync.Mutex
	messages []string
	skipped  atomic.Bool
	cleanups []func()
}

func (r *recordingT) Errorf(format string, args ...any) { r.Error(fmt.Sprintf(format, args...)) }
func (r *recordingT) FailNow()                          { runtime.Goexit() }
func (r *recordingT) Skipped() bool                     { return r.skipped.Load() }
func (r *recordingT) Cleanup(f func())                  { r.cleanups = append(r.cleanups, f) }

func (r *recordingT) Error(args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.messages = append(r.messages, fmt.Sprint(args...))
}

func (r *recordingT) Failed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.messages) > 0
}

func (r *recordingT) Fatalf(format string, args ...any) {
	r.Errorf(format, args...)
	r.FailNow()
}

func (r *recordingT) SkipNow() {
	r.skipped.Store(true)
	runtime.Goexit()
}

// failuresOf runs test like package testing does, and returns its error messages.
func failuresOf(t *testing.T, test func(t testing.TB)) []string {
	r := &recordingT{TB: t}

	var wg sync.WaitGroup
	wg.Go(func() { test(r) })
	wg.Wait()

	for _, cleanup := range r.cleanups {
		cleanup()
	}
	return r.messages
}

// failureOf returns the only error message of a test that runs f on three ranks.
func failureOf(t *testing.T, f func(context.Context, *allreduce.Group) error, options ...allreducetest.Option) string {
	t.Helper()
	messages := failuresOf(t, func(t testing.TB) {
		allreducetest.Run(t, 3, f, options...)
		t.Error("Run returned")
	})
	require.Len(t, messages, 1)
	return messages[0]
}

// forEachTransport runs test with the default transport and with InProcess, and checks for leaks.
func forEachTransport(t *testing.T, test func(t *testing.T, transport allreducetest.Option)) {
	transports := map[string]allreducetest.Option{
		"default":    allreducetest.Configure(func(*allreduce.Config) {}),
		"in process": allreducetest.InProcess(),
	}
	for name, transport := range transports {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			test(t, transport)
		})
	}
}

// countRanks returns the size of g as an AllReduce computes it.
func countRanks(ctx context.Context, g *allreduce.Group) (int, error) {
	x := []int{1}
	err := allreduce.AllReduce(ctx, g, x, reduce.Sum)
	return x[0], err
}

func barrier(ctx context.Context, g *allreduce.Group) error { return g.Barrier(ctx) }

func TestRun(t *testing.T) {
	forEachTransport(t, func(t *testing.T, transport allreducetest.Option) {
		for _, n := range []int{1, 2, 5} {
			counts := make([]int, n)
			allreducetest.Run(t, n, func(ctx context.Context, g *allreduce.Group) (err error) {
				counts[g.Rank()], err = countRanks(ctx, g)
				return err
			}, transport)

			for rank, count := range counts {
				assert.Equal(t, n, count, "rank %d", rank)
			}
		}
	})
}

func TestTransport(t *testing.T) {
	expect := func(name string) func(context.Context, *allreduce.Group) error {
		return func(_ context.Context, g *allreduce.Group) error {
			assert.Equal(t, name, g.Info().Transport)
			return g.Close() // which Run must tolerate
		}
	}

	defaultTransport := "tcp"
	if runtime.GOOS == "windows" {
		defaultTransport = "inproc"
	}
	allreducetest.Run(t, 2, expect(defaultTransport))
	allreducetest.Run(t, 2, expect("inproc"), allreducetest.InProcess())
}

// The test's own observer must not displace the one that injects faults.
func TestConfigure(t *testing.T) {
	var trace observe.Trace
	configure := allreducetest.Configure(func(c *allreduce.Config) {
		c.ReductionOrder = allreduce.RankOrder
		c.Observer = &trace
	})

	allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
		assert.Equal(t, allreduce.RankOrder, g.Info().ReductionOrder)
		return g.Barrier(ctx)
	}, configure, allreducetest.DelayRank(0, 1, 0))

	assert.Len(t, trace.Records(), 2)
}

// Rank 1 fails while its peers wait for it. Only rank 1 may be reported.
func TestFailedRankIsNamed(t *testing.T) {
	tests := []struct {
		name string
		fail func() error
		want string
	}{
		{"error", func() error { return errors.New("bad batch") }, "rank 1 failed: bad batch"},
		{"panic", func() error { panic("bad index") }, "rank 1 failed: panic: bad index"},
		{"fatal", func() error { runtime.Goexit(); return nil }, "rank 1 failed: it called t.Fatal"},
		{"early return", func() error { return nil }, "allreducetest: rank 1 returned early"},
	}
	forEachTransport(t, func(t *testing.T, transport allreducetest.Option) {
		for _, tt := range tests {
			message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
				if g.Rank() == 1 {
					return tt.fail()
				}
				return g.Barrier(ctx)
			}, transport)
			assert.Contains(t, message, tt.want, tt.name)
		}
	})
}

func TestSkipInRank(t *testing.T) {
	messages := failuresOf(t, func(t testing.TB) {
		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				t.SkipNow()
			}
			return g.Barrier(ctx)
		})
		t.Error("Run returned")
	})
	assert.Empty(t, messages)
}

// blockForever ignores its context. It returns when the outer test t ends.
func blockForever(t *testing.T) error {
	<-t.Context().Done()
	return nil
}

// The other tests of hangs run in virtual time. In this one, the report depends on how far the ranks get.
func TestHangOnEachTransport(t *testing.T) {
	timeout := 200 * time.Millisecond
	want := []string{"200ms"}
	if testenv.Timed() {
		timeout = 2 * time.Second
		want = []string{"deadlock of ranks", "is waiting in Recv"}
	}

	forEachTransport(t, func(t *testing.T, transport allreducetest.Option) {
		messages := failuresOf(t, func(t testing.TB) {
			allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
				return allreduce.Recv(ctx, g, []int{0}, 1-g.Rank())
			}, transport, allreducetest.Timeout(timeout))
		})
		require.NotEmpty(t, messages)
		for _, text := range want {
			assert.Contains(t, messages[0], text)
		}
	})
}

func TestHungRankIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 2 {
				return blockForever(t)
			}
			return g.Barrier(ctx)
		}, allreducetest.InProcess())

		assert.Contains(t, message, "rank 2 hung")
		assert.Contains(t, message, "rank 0 is waiting in (*Group).Barrier; pending: barrier #1")
		assert.Contains(t, message, "blockForever", "the stack of rank 2")
	})
}

// A pending Agree produces no events, so only the stacks show that ranks 0 and 1 are waiting.
func TestHungRankWithPendingReceive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() != 2 {
				_, err := g.Agree(ctx, 1)
				return err
			}

			if _, err := g.Start(ctx, allreduce.RecvRequest([]int{0}, 0)); err != nil {
				return err
			}
			<-ctx.Done()
			return ctx.Err()
		}, allreducetest.InProcess())

		assert.Contains(t, message, "rank 2 hung")
		assert.Contains(t, message, "rank 2 is outside the library; pending: recv #1 from rank 0")
	})
}

func TestDeadlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
			next := (g.Rank() + 1) % g.Size()
			return allreduce.Recv(ctx, g, []int{0}, next)
		}, allreducetest.InProcess())

		assert.Contains(t, message, "deadlock of ranks 0")
		assert.Contains(t, message, "rank 1 is waiting in Recv; pending: recv #1 from rank 2")
	})
}

func TestDelayLongerThanTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		message := failureOf(t, barrier, allreducetest.DelayRank(1, 1, time.Hour), allreducetest.InProcess())

		assert.Contains(t, message, "rank 1 hung")
		assert.Contains(t, message, "rank 1 is stopped by DelayRank(1, 1, 1h0m0s)")
	})
}

func TestRankThatIgnoresCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var started sync.WaitGroup
		started.Add(2)

		messages := failuresOf(t, func(inner testing.TB) {
			allreducetest.Run(inner, 2, func(_ context.Context, g *allreduce.Group) error {
				started.Done()
				started.Wait()
				if g.Rank() == 0 {
					return blockForever(t)
				}
				return errors.New("bad batch")
			}, allreducetest.InProcess())
		})

		require.Len(t, messages, 2)
		assert.Contains(t, messages[0], "rank 1 failed: bad batch")
		assert.Contains(t, messages[1], "rank 0 did not return")
	})
}

// The delays add up to more than the timeout, but the ranks make progress between them.
func TestTimeoutLimitsOnlyPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const steps, delay = 12, allreducetest.DefaultTimeout / 8

		options := []allreducetest.Option{allreducetest.InProcess()}
		for step := range steps {
			options = append(options, allreducetest.DelayRank(step%2, step+1, delay))
		}

		start := time.Now()
		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			for range steps {
				if err := g.Barrier(ctx); err != nil {
					return err
				}
			}
			return nil
		}, options...)
		assert.GreaterOrEqual(t, time.Since(start), steps*delay)
	})
}

func TestDelayTriggersOpTimeout(t *testing.T) {
	forEachTransport(t, func(t *testing.T, transport allreducetest.Option) {
		limit := allreducetest.Configure(func(c *allreduce.Config) {
			if c.Rank != 1 {
				c.OpTimeout = 100 * time.Millisecond
			}
		})

		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			err := g.Barrier(ctx)
			if g.Rank() == 0 {
				assert.ErrorIs(t, err, allreduce.ErrTimeout)
			}
			return nil
		}, transport, limit, allreducetest.DelayRank(1, 1, time.Hour))
	})
}

// Whichever rank crashes at whichever step, all survivors notice it in exactly that step.
func TestFailRank(t *testing.T) {
	testenv.Long(t)
	const ranks, steps = 4, 3

	forEachTransport(t, func(t *testing.T, transport allreducetest.Option) {
		for victim := range ranks {
			crashStep := 1 + victim%steps
			var recovered atomic.Int64

			allreducetest.Run(t, ranks, func(ctx context.Context, g *allreduce.Group) error {
				for range crashStep - 1 {
					if _, err := countRanks(ctx, g); err != nil {
						return err
					}
				}

				_, err := countRanks(ctx, g)
				if g.Rank() == victim {
					assert.EqualValues(t, ranks-1, recovered.Load(), "the victim resumed too early")
					return errors.New("ignored")
				}
				assert.ErrorIs(t, err, allreduce.ErrPeerLost)
				if rankErr, ok := errors.AsType[*allreduce.RankError](err); assert.True(t, ok) {
					assert.Equal(t, victim, rankErr.Rank)
				}

				survivors, err := g.Shrink(ctx)
				if err != nil {
					return err
				}
				defer survivors.Close()

				count, err := countRanks(ctx, survivors)
				assert.Equal(t, ranks-1, count)
				recovered.Add(1)
				return err
			}, transport, allreducetest.FailRank(victim, crashStep))
		}
	})
}

func TestFailRankInSend(t *testing.T) {
	forEachTransport(t, func(t *testing.T, transport allreducetest.Option) {
		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 0 {
				return allreduce.Send(ctx, g, []int{7}, 1)
			}
			assert.ErrorIs(t, allreduce.Recv(ctx, g, []int{0}, 0), allreduce.ErrPeerLost)
			return nil
		}, transport, allreducetest.FailRank(0, 1))
	})
}

func TestUnhandledCrashFailsTheTest(t *testing.T) {
	leak.Check(t)
	assert.Contains(t, failureOf(t, barrier, allreducetest.FailRank(2, 1)), "allreducetest: FailRank(2, 1) crashed rank 2")
}

// Rank 1 replaces the crashed rank 0, which must not crash again.
func TestClusterReplacesRank(t *testing.T) {
	leak.Check(t)
	cluster := allreducetest.NewCluster(t, allreducetest.FailRank(0, 1))

	replacement := func(ctx context.Context, config allreduce.Config) error {
		g, err := allreduce.Join(ctx, config)
		if err != nil {
			return err
		}
		defer g.Close()
		return g.Barrier(ctx)
	}

	cluster.Run(2, func(ctx context.Context, config allreduce.Config) error {
		g, err := allreduce.Join(ctx, config)
		if err != nil {
			return err
		}
		defer g.Close()

		err = g.Barrier(ctx) // rank 0 crashes in it, so it fails on both ranks
		if config.Rank == 0 {
			return err
		}
		alone, err := g.Shrink(ctx)
		if err != nil {
			return err
		}
		defer alone.Close()

		cluster.Start(0, 2, replacement)
		grown := alone
		for grown == alone {
			if grown, err = alone.Grow(ctx); err != nil {
				return err
			}
		}
		defer grown.Close()
		return grown.Barrier(ctx)
	})
}

func TestMisuse(t *testing.T) {
	for want, option := range map[string]allreducetest.Option{
		"FailRank(1, 2) had no effect: rank 1 started only 1 of 2 operations": allreducetest.FailRank(1, 2),
		"FailRank(3, 1) had no effect: there is no rank 3":                    allreducetest.FailRank(3, 1),
		"FailRank(-1, 1): rank is -1, want 0 or more":                         allreducetest.FailRank(-1, 1),
		"DelayRank(0, 0, 1s): operation is 0, want 1 or more":                 allreducetest.DelayRank(0, 0, time.Second),
		"DelayRank(0, 1, -1s): delay is negative":                             allreducetest.DelayRank(0, 1, -time.Second),
		"Timeout is 0s, want a positive duration":                             allreducetest.Timeout(0),
	} {
		assert.Equal(t, "allreducetest: "+want, failureOf(t, barrier, option))
	}

	messages := failuresOf(t, func(t testing.TB) { allreducetest.Run(t, 0, barrier) })
	assert.Equal(t, []string{"allreducetest: number of ranks is 0, want at least 1"}, messages)

	messages = failuresOf(t, func(t testing.TB) {
		allreducetest.NewCluster(t).Start(0, 1, func(context.Context, allreduce.Config) error { return nil })
	})
	assert.Equal(t, []string{"allreducetest: the test started ranks but did not call Cluster.Wait"}, messages)
}
