package allreduce_test

import (
	"context"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// TestCloseAfterCollective checks that a rank that finishes its last collective and closes the
// group does not fail the ranks that are still waiting for a straggler.
func TestCloseAfterCollective(t *testing.T) {
	rnd := testenv.Rand(t)
	for transportName, launch := range sampleLaunchers(t, launchersWithVerbs()) {
		for _, name := range collectiveNames {
			counts := testenv.Sample(rnd, 1, []int{1, 50_000})
			stragglers := testenv.Sample(rnd, 1, []int{0, 1, 2})

			t.Run(transportName+"/"+name, func(t *testing.T) {
				t.Parallel()
				for _, count := range counts {
					for _, straggler := range stragglers {
						requireNoErrors(t, launch(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
							if g.Rank() == straggler {
								//nolint:forbidigo // the delay creates the straggler under test
								time.Sleep(10 * time.Millisecond) // longer than the peers spin
							}
							return callCollective[int32](ctx, g, name, callArgs{count: count, op: reduce.Sum})
						}))
					}
				}
			})
		}
	}
}

// TestExitAfterClose checks that a rank that closes the group and exits without closing its store
// client does not abort the remaining ranks.
func TestExitAfterClose(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		configs := sameConfigs(2, cfg)
		clients := attachStore(configs)
		exited := make(chan struct{})

		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			err := g.Barrier(ctx)
			if g.Rank() == 0 {
				g.Close()
				clients[0].Crash() // simulates process exit
				close(exited)
				return err
			}

			// Explain does not communicate, so it fails only if the group is aborted.
			<-exited
			<-time.After(2 * transport.DefaultPeerTimeout)
			_, aborted := g.Explain(allreduce.BarrierRequest())
			assert.NoError(t, aborted)
			return err
		}))
	})
}

// groupCalls returns calls of g, b and r that leave the group open, by name.
func groupCalls(ctx context.Context, g *allreduce.Group, b *allreduce.Buffer, r *allreduce.Registration) map[string]func() error {
	x := make([]float32, 100)
	y := make([]float32, 100)
	block := 100 / g.Size()
	request := allreduce.AllReduceRequest(x, x, reduce.Sum)

	return map[string]func() error{
		"AllReduce":     func() error { return allreduce.AllReduce(ctx, g, x, reduce.Sum) },
		"ReduceScatter": func() error { return allreduce.ReduceScatter(ctx, g, y[:block], x, reduce.Sum) },
		"AllGather":     func() error { return allreduce.AllGather(ctx, g, y, x[:block]) },
		"Broadcast":     func() error { return allreduce.Broadcast(ctx, g, x, 0) },
		"Barrier":       func() error { return g.Barrier(ctx) },
		"Do":            func() error { return g.Do(ctx, request) },
		"Start":         func() error { return startAndWait(ctx, g, request) },
		"Alloc": func() error {
			x, err := allreduce.Alloc[int8](g, 1000)
			if err != nil {
				return err
			}
			return allreduce.Free(g, x)
		},
		"Register": func() error {
			r, err := allreduce.RegisterSlice(g, x)
			if err != nil {
				return err
			}
			return r.Close()
		},
		"Explain": func() error {
			_, err := g.Explain(request)
			return err
		},
		"Buffer.Close":       b.Close,
		"Registration.Close": r.Close,
		"accessors": func() error {
			_ = g.Rank()
			_ = g.Size()
			_ = g.Info()
			_ = b.Memory()
			return nil
		},
	}
}

// TestCallsAroundClose checks that calls before, during and after Close, from any goroutine, either
// succeed or return ErrClosed.
func TestCallsAroundClose(t *testing.T) {
	for name, driver := range sampleMap(testenv.Rand(t), 1, drivers()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			for range iterations(2, 10) {
				checkCallsAroundClose(t, joinSingle(t, driver()))
			}
		})
	}
}

func checkCallsAroundClose(t *testing.T, g *allreduce.Group) {
	b, err := g.Alloc(100)
	require.NoError(t, err)
	r, err := allreduce.RegisterSlice(g, make([]float32, 100))
	require.NoError(t, err)

	// Each call gets a goroutine, which runs it once before Close and then races with Close.
	var running, calledOnce sync.WaitGroup
	for method, call := range groupCalls(t.Context(), g, b, r) {
		calledOnce.Add(1)
		running.Go(func() {
			err := call()
			calledOnce.Done()
			if assert.NoError(t, err, method) {
				repeatDuringClose(t, g, method, call)
			}
		})
	}
	calledOnce.Wait()

	// Two calls of Close race as well, so this one may lose.
	running.Go(func() { _ = g.Close() })
	if err := g.Close(); err != nil {
		assert.ErrorIs(t, err, allreduce.ErrClosed)
	}
	running.Wait()

	for method, call := range groupCalls(t.Context(), g, b, r) {
		want := allreduce.ErrClosed
		if method == "Buffer.Close" { // independent of the group, and already closed
			want = allreduce.ErrInvalid
		}
		if err := call(); err != nil {
			assert.ErrorIs(t, err, want, "%s after Close", method)
		}
	}
	g.Abort(nil) // must be harmless
	assert.ErrorIs(t, g.Close(), allreduce.ErrClosed, "second Close")
}

// repeatDuringClose repeats one of groupCalls, which has succeeded once, until it returns ErrClosed.
func repeatDuringClose(t *testing.T, g *allreduce.Group, method string, call func() error) {
	repeats := math.MaxInt
	switch method {
	case "Buffer.Close", "Registration.Close":
		_ = call() // already closed, so it may fail, but it must not race with Group.Close
		return
	case "accessors", "Explain": // need not ever fail
		repeats = 101
	}

	for range repeats {
		assert.Len(t, g.Info().Hosts, g.Size())
		if err := call(); err != nil {
			assert.ErrorIs(t, err, allreduce.ErrClosed, method)
			return
		}
	}
}

// TestCloseWithQueuedRequest checks that Close aborts the group on all ranks if it discards a started
// request, even one that has not begun to run.
func TestCloseWithQueuedRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		for range 5 {
			requireNoErrors(t, runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
				sub, err := g.Split(ctx, 0, 0) // has no connections whose loss rank 1 could detect
				if err != nil {
					return err
				}

				if g.Rank() == 0 {
					_, err := sub.Start(ctx, allreduce.BarrierRequest())
					assert.NoError(t, err)
					assert.ErrorIs(t, sub.Close(), allreduce.ErrAborted)
					return g.Barrier(ctx)
				}

				// After the parent's barrier, rank 0 has closed sub. Without the abort, the error would not be ErrClosed.
				assert.NoError(t, g.Barrier(ctx))
				ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
				defer cancel()
				err = sub.Barrier(ctx)
				assert.ErrorIs(t, err, allreduce.ErrClosed)
				assert.ErrorContains(t, err, "while operations were pending")
				assert.ErrorIs(t, sub.Close(), allreduce.ErrAborted)
				return nil
			}))
		}
	})
}

// TestCloseInterruptsWaitingCalls closes a group during each kind of call that waits for a healthy peer.
func TestCloseInterruptsWaitingCalls(t *testing.T) {
	calls := map[string]rankFunc{
		"Barrier": func(ctx context.Context, g *allreduce.Group) error { return g.Barrier(ctx) },
		"Recv":    func(ctx context.Context, g *allreduce.Group) error { return allreduce.Recv(ctx, g, []int{0}, 1) },
		"Probe":   func(ctx context.Context, g *allreduce.Group) error { return errorOf(g.Probe(ctx, 1, 0)) },
		"Agree":   func(ctx context.Context, g *allreduce.Group) error { return errorOf(g.Agree(ctx, 1)) },
		"Shrink":  func(ctx context.Context, g *allreduce.Group) error { return errorOf(g.Shrink(ctx)) },
		"Grow":    func(ctx context.Context, g *allreduce.Group) error { return errorOf(g.Grow(ctx)) },
		"Split":   func(ctx context.Context, g *allreduce.Group) error { return errorOf(g.Split(ctx, 0, 0)) },
	}
	for name, call := range sorted(calls) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				g := newCluster(t, 2, cfg).groups[0]
				result := make(chan error, 1)
				go func() { result <- call(t.Context(), g) }()
				<-time.After(time.Second)
				require.Empty(t, result, "the call did not wait")

				start := time.Now()
				g.Close()
				assert.ErrorIs(t, <-result, allreduce.ErrClosed)
				assert.Less(t, time.Since(start), time.Second)
			})
		})
	}
}

func errorOf[T any](_ T, err error) error { return err }
