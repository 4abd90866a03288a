package allreducetest_test

import (
	"context"
	"errors"
	"os"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestFailureBeforeSkip(t *testing.T) {
	for want, fail := range map[string]func() error{
		"rank 1 failed: bad batch":        func() error { return errors.New("bad batch") },
		"rank 1 failed: panic: bad index": func() error { panic("bad index") },
	} {
		messages := failuresOf(t, func(t testing.TB) {
			allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
				if g.Rank() == 1 {
					return fail()
				}
				if g.Barrier(ctx) != nil {
					t.SkipNow()
				}
				return nil
			})
		})
		require.Len(t, messages, 1)
		assert.Contains(t, messages[0], want)
	}
}

// Nothing in the results of ranks 0 and 2 shows that they are consequences.
func TestConsequencesAreOmitted(t *testing.T) {
	message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			return errors.New("bad batch")
		}

		err := g.Barrier(ctx)
		if g.Rank() == 0 {
			runtime.Goexit()
		}
		return errors.New(err.Error())
	})
	assert.Equal(t, "allreducetest: rank 1 failed: bad batch", message)
}

// Rank 1 closes its group, as a deferred call would, and returns its error only after rank 0 has failed.
func TestCauseThatReturnsLast(t *testing.T) {
	messages := failuresOf(t, func(t testing.TB) {
		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 0 {
				return g.Barrier(ctx)
			}
			assert.NoError(t, g.Close())
			<-ctx.Done()
			return errors.New("bad batch")
		})
	})
	assert.Equal(t, []string{"allreducetest: rank 1 failed: bad batch"}, messages)
}

// Rank 2 is rank 1 of the subgroup, which is how the library's error names it.
func TestEarlyReturnFromSubgroup(t *testing.T) {
	var formed sync.WaitGroup // keeps the return from disturbing a slower rank's Sub
	formed.Add(3)

	message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
		sub, err := g.Sub(ctx, []int{1, 2})
		formed.Done()
		formed.Wait()
		if err != nil || g.Rank() != 1 {
			return err
		}
		return sub.Barrier(ctx)
	})
	assert.Contains(t, message, "allreducetest: rank 2 returned early")
}

func TestUnwaitedCollective(t *testing.T) {
	message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() != 1 {
			return nil
		}
		_, err := g.Start(ctx, allreduce.BarrierRequest())
		return err
	})
	assert.Contains(t, message, "rank 1 started a collective and returned without waiting")
}

func TestRunRejectsSpares(t *testing.T) {
	message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
		return g.Barrier(ctx)
	}, allreducetest.Configure(func(c *allreduce.Config) { c.Spares = 1 }))
	assert.Contains(t, message, "use NewCluster to test spares")
}

func TestHangInOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
			op := reduce.Func("stuck", true, func(_, _ []int) {
				if g.Rank() == 1 {
					<-ctx.Done()
				}
			})
			return allreduce.AllReduce(ctx, g, make([]int, 1<<16), op) // so large that every rank reduces a part
		}, allreducetest.InProcess())

		assert.Contains(t, message, "allreducetest: rank 1 hung")
		assert.Contains(t, message, "rank 1 is in a reduction operator")
	})
}

func TestHangWithWaitingWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		message := failureOf(t, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				<-ctx.Done()
				return nil
			}

			result := make(chan error)
			go func() {
				_, err := g.Agree(ctx, 1)
				result <- err
			}()
			return <-result
		}, allreducetest.InProcess())

		assert.Contains(t, message, "allreducetest: rank 1 hung")
		assert.Contains(t, message, "rank 0 has a goroutine that is waiting in (*Group).Agree")
	})
}

// Rank 1 has an error to return, but its cleanup waits for the hung rank 0.
func TestErrorHeldBackByHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		messages := failuresOf(t, func(t testing.TB) {
			allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
				if g.Rank() == 0 {
					<-ctx.Done()
					return ctx.Err()
				}
				defer func() { _ = g.Barrier(ctx) }()
				return errors.New("bad batch")
			}, allreducetest.InProcess())
		})
		require.Len(t, messages, 2)
		assert.Contains(t, messages[0], "rank 0 hung")
		assert.Contains(t, messages[1], "rank 1 failed: bad batch")
	})
}

func TestRankThatDoesNotJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		messages := failuresOf(t, func(t testing.TB) {
			cluster := allreducetest.NewCluster(t, allreducetest.InProcess())
			cluster.Run(2, func(ctx context.Context, config allreduce.Config) error {
				if config.Rank == 1 {
					return nil
				}
				_, err := allreduce.Join(ctx, config)
				return err
			})
		})
		require.Len(t, messages, 1)
		assert.Contains(t, messages[0], "allreducetest: rank 1 returned without joining")
	})
}

// The ranks do nothing but agree, until one of them finds that the timeout has long passed.
func TestAgreeIsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		end := time.Now().Add(allreducetest.DefaultTimeout * 3 / 2)

		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			pace := time.NewTicker(allreducetest.DefaultTimeout / 20)
			defer pace.Stop()

			for {
				var proceed uint64
				if now := <-pace.C; now.Before(end) {
					proceed = 1
				}
				agreed, err := g.Agree(ctx, proceed)
				if err != nil || agreed == 0 {
					return err
				}
			}
		}, allreducetest.InProcess())
	})
}

func TestEnvironmentIsIgnored(t *testing.T) {
	dumps := testenv.TempDir(t)

	for name, value := range map[string]string{
		"RINGO_TRANSPORT":  "shm,verbs",
		"RINGO_STORE":      "invalid",
		"RINGO_TOKEN_FILE": "missing",
		"RINGO_MIN_SIZE":   "9",
		"RINGO_OP_TIMEOUT": "1ns",
		"RINGO_PORTS":      "invalid",
		"RINGO_ADVERTISE":  "203.0.113.7",
		"RINGO_DUMP_DIR":   dumps,
	} {
		t.Setenv(name, value)
	}

	allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
		if err := g.Barrier(ctx); err != nil {
			return err
		}
		assert.Error(t, g.Barrier(ctx)) // the abort would write a dump
		return nil
	}, allreducetest.FailRank(1, 2))

	files, err := os.ReadDir(dumps)
	require.NoError(t, err)
	assert.Empty(t, files)
}
