package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// groupCalls returns calls of g, b and r that leave the group open, by name.
func groupCalls(ctx context.Context, g *allreduce.Group, b *allreduce.Buffer, r *allreduce.Registration) map[string]func() error {
	x, y := make([]float32, 100), make([]float32, 100)
	request := allreduce.AllReduceRequest(x, x, reduce.Sum)
	return map[string]func() error{
		"AllReduce":     func() error { return allreduce.AllReduce(ctx, g, x, reduce.Sum) },
		"ReduceScatter": func() error { return allreduce.ReduceScatter(ctx, g, y[:100/g.Size()], x, reduce.Sum) },
		"AllGather":     func() error { return allreduce.AllGather(ctx, g, y, x[:100/g.Size()]) },
		"Broadcast":     func() error { return allreduce.Broadcast(ctx, g, x, 0) },
		"Barrier":       func() error { return g.Barrier(ctx) },
		"Do":            func() error { return g.Do(ctx, request) },
		"Start": func() error {
			p, err := g.Start(ctx, request)
			if err != nil {
				return err
			}
			return p.Wait(ctx)
		},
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
		"Explain":            func() error { _, err := g.Explain(request); return err },
		"Buffer.Close":       b.Close,
		"Registration.Close": r.Close,
		"descriptions": func() error {
			_, _, _, _ = g.Rank(), g.Size(), g.Info(), b.Memory()
			g.Stats()
			return nil
		},
	}
}

// joinSingle returns a group of one rank.
func joinSingle(t *testing.T, d transport.Driver) *allreduce.Group {
	t.Helper()
	g, err := allreduce.Join(t.Context(), allreduce.Config{WorldSize: 1, Drivers: []transport.Driver{d}, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	return g
}

// TestCallsAroundClose checks that calls before, during and after Close, from any goroutine, either
// succeed or return ErrClosed.
func TestCallsAroundClose(t *testing.T) {
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			for range 10 {
				g := joinSingle(t, driver())
				b, err := g.Alloc(100)
				require.NoError(t, err)
				r, err := allreduce.RegisterSlice(g, make([]float32, 100))
				require.NoError(t, err)
				var wg, started sync.WaitGroup
				for method, call := range groupCalls(t.Context(), g, b, r) {
					started.Add(1)
					wg.Go(func() {
						for i := 0; ; i++ {
							err := call()
							if i == 0 {
								started.Done()
							}
							once := strings.HasSuffix(method, ".Close")
							switch {
							case errors.Is(err, allreduce.ErrClosed), once && i > 0:
								return
							case err != nil:
								t.Errorf("%s: %v", method, err)
								return
							case g.Info().Version != allreduce.Version, method == "descriptions" && i > 100, method == "Explain" && i > 100:
								return
							}
						}
					})
				}
				started.Wait()
				wg.Go(func() { _ = g.Close() }) // races with the next Close
				if err := g.Close(); err != nil && !errors.Is(err, allreduce.ErrClosed) {
					t.Error(err)
				}
				wg.Wait()
				for method, call := range groupCalls(t.Context(), g, b, r) {
					want := allreduce.ErrClosed
					if method == "Buffer.Close" { // independent of the group, and already closed
						want = allreduce.ErrInvalid
					}
					if err := call(); err != nil && !errors.Is(err, want) {
						t.Errorf("%s after Close: %v", method, err)
					}
				}
				g.Abort(nil)
				assert.ErrorIs(t, g.Close(), allreduce.ErrClosed, "second Close")
			}
		})
	}
}

// TestFreeInUse checks that the buffer of a started collective cannot be freed until it completes.
func TestFreeInUse(t *testing.T) {
	for name, driver := range drivers() {
		for _, n := range []int{10, 1 << 20} {
			t.Run(fmt.Sprintf("%s/n=%d", name, n), func(t *testing.T) {
				leak.Check(t)
				tried := make(chan struct{})
				requireNoErrors(t, runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{driver()}}, func(ctx context.Context, g *allreduce.Group) error {
					x, err := allreduce.Alloc[float32](g, n)
					if err != nil {
						return err
					}
					if g.Rank() == 1 { // delays the collective
						<-tried
						return errors.Join(allreduce.AllReduce(ctx, g, x, reduce.Sum), g.Barrier(ctx), allreduce.Free(g, x))
					}
					defer close(tried)
					first, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
					if err != nil {
						return err
					}
					if err := allreduce.Free(g, x); !errors.Is(err, allreduce.ErrInvalid) || !strings.Contains(err.Error(), "in use by allreduce") {
						t.Errorf("Free of a buffer in use: got %v, want ErrInvalid", err)
					}
					tried <- struct{}{}
					if err := errors.Join(first.Wait(ctx), allreduce.Free(g, x)); err != nil {
						return err
					}
					return g.Barrier(ctx)
				}))
			})
		}
	}
}

func TestUseAfterFree(t *testing.T) {
	leak.Check(t)
	g := joinSingle(t, drivers()["shm"]())
	defer g.Close()
	x, err := allreduce.Alloc[float32](g, 100)
	require.NoError(t, err)
	neighbor, err := g.Alloc(100) // keeps the slab mapped
	require.NoError(t, err)
	defer neighbor.Close()
	require.NoError(t, allreduce.AllReduce(t.Context(), g, x, reduce.Sum), "first call, which caches the binding")
	require.NoError(t, allreduce.Free(g, x))
	if err := allreduce.AllReduce(t.Context(), g, x, reduce.Sum); !errors.Is(err, allreduce.ErrInvalid) || !strings.Contains(err.Error(), "has been freed") {
		t.Error(err)
	}
	assert.ErrorIs(t, allreduce.Free(g, x), allreduce.ErrInvalid, "freed twice")
}

// TestAllocTooMuch checks that an impossible allocation returns an error instead of crashing.
func TestAllocTooMuch(t *testing.T) {
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			g := joinSingle(t, driver())
			defer g.Close()
			for _, n := range []int{math.MaxInt / 1024, math.MaxInt / 2, math.MaxInt} {
				_, err := g.Alloc(n)
				assert.Error(t, err, "%d bytes", n)
			}
			x, err := allreduce.Alloc[float32](g, 100)
			require.NoError(t, err)
			assert.NoError(t, allreduce.AllReduce(t.Context(), g, x, reduce.Sum))
			assert.NoError(t, allreduce.Free(g, x))
		})
	}
}

func TestAllocEmpty(t *testing.T) {
	leak.Check(t)
	g := joinSingle(t, drivers()["shm"]())
	defer g.Close()
	x, err := allreduce.Alloc[float32](g, 0)
	require.NoError(t, err)
	assert.NoError(t, errors.Join(allreduce.AllReduce(t.Context(), g, x, reduce.Sum), allreduce.Free(g, x)))
	b, err := g.Alloc(0)
	require.NoError(t, err)
	assert.NoError(t, b.Close())
	assert.ErrorIs(t, allreduce.Free(g, make([]float32, 3)), allreduce.ErrInvalid, "Free of an ordinary slice")
}

// TestOperatorCallsGroup checks that an operator that calls its own group gets an error instead of
// deadlocking, and that the collective completes.
func TestOperatorCallsGroup(t *testing.T) {
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{driver()}}, func(ctx context.Context, g *allreduce.Group) error {
				b, err := g.Alloc(100)
				if err != nil {
					return err
				}
				r, err := allreduce.RegisterSlice(g, make([]float32, 100))
				if err != nil {
					return err
				}
				called := false
				op := reduce.Func("curious", true, func(in, inout []float32) {
					for method, call := range groupCalls(context.Background(), g, b, r) {
						if err := call(); !errors.Is(err, allreduce.ErrInvalid) && method != "descriptions" {
							t.Errorf("%s: %v", method, err)
						}
					}
					if err := g.Close(); !errors.Is(err, allreduce.ErrInvalid) || !strings.Contains(err.Error(), "operator") {
						t.Errorf("Close: %v", err)
					}
					called = true
				})
				x := make([]float32, 10)
				if err := allreduce.AllReduce(ctx, g, x, op); err != nil {
					return err
				}
				if !called && g.Rank() == 0 {
					return errors.New("the operator was not called")
				}
				// The request that the operator started runs now, on both ranks.
				return errors.Join(g.Barrier(ctx), b.Close(), r.Close())
			}))
		})
	}
}

// TestCancelQueuedCall checks that a canceled call returns even though the call ahead of it is
// blocked in an operator.
func TestCancelQueuedCall(t *testing.T) {
	leak.Check(t)
	inside, resume := make(chan struct{}), make(chan struct{})
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 10)
		if g.Rank() == 1 {
			return allreduce.AllReduce(ctx, g, x, reduce.Func("slow", true, func(in, inout []float32) {}))
		}
		slow := reduce.Func("slow", true, func(in, inout []float32) {
			close(inside)
			select {
			case <-resume:
			case <-ctx.Done():
				t.Error("the canceled call waited for the running one")
			}
		})
		first, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, slow))
		if err != nil {
			return err
		}
		<-inside
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		err = g.Barrier(canceled)
		close(resume)
		_ = first.Wait(ctx) // may succeed or fail
		return err
	})
	if !errors.Is(errs[0], allreduce.ErrAborted) || !strings.Contains(errs[0].Error(), "context canceled") {
		t.Error(errs[0])
	}
}

func TestCancel(t *testing.T) {
	leak.Check(t)
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			ctx, cancel := context.WithCancel(ctx)
			cancel()
			return allreduce.AllReduce(ctx, g, make([]float32, 1<<20), reduce.Sum)
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 1<<20), reduce.Sum)
	})
	for rank, err := range errs {
		if err == nil || !strings.Contains(err.Error(), "rank 1") || !strings.Contains(err.Error(), "context canceled") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}
