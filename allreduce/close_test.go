package allreduce_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// TestCloseAfterCollective checks that a rank that finishes its last collective and closes the
// group does not fail the ranks that are still waiting for a straggler.
func TestCloseAfterCollective(t *testing.T) {
	rnd, all := testenv.Rand(t), launchers()
	all["verbs"] = launchOverVerbs
	for transportName, launch := range sorted(all) {
		for _, name := range collectiveNames {
			counts, stragglers := sample(rnd, 1, 1, 50_000), sample(rnd, 1, 0, 1, 2)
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
	leak.Check(t)
	store := rendezvous.NewMemory()
	exited := make(chan struct{})
	errs := make([]error, 2)
	var wg sync.WaitGroup
	for rank := range errs {
		wg.Go(func() {
			client := store.Client()
			g, err := allreduce.Join(t.Context(), allreduce.Config{Rank: rank, WorldSize: 2, Store: client, Logger: discard})
			if err != nil {
				errs[rank] = err
				return
			}
			errs[rank] = g.Barrier(t.Context())
			if rank == 0 {
				g.Close()
				client.Crash() // simulates process exit
				close(exited)
				return
			}
			<-exited
			assert.Never(t, func() bool {
				_, err := g.Explain(allreduce.BarrierRequest())
				return err != nil
			}, 50*time.Millisecond, 5*time.Millisecond, "the group was aborted")
			g.Close()
			client.Close()
		})
	}
	wg.Wait()
	requireNoErrors(t, errs)
}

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
		"accessors": func() error {
			_, _, _, _ = g.Rank(), g.Size(), g.Info(), b.Memory()
			g.Stats()
			return nil
		},
	}
}

// TestCallsAroundClose checks that calls before, during and after Close, from any goroutine, either
// succeed or return ErrClosed.
func TestCallsAroundClose(t *testing.T) {
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			for range iterations(2, 10) {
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
							case g.Info().Version != allreduce.Version, method == "accessors" && i > 100, method == "Explain" && i > 100:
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

// TestCloseWithQueuedRequest checks that Close aborts the group on all ranks if it discards a started
// request, even one that has not begun to run.
func TestCloseWithQueuedRequest(t *testing.T) {
	leak.Check(t)
	for range 5 {
		requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			sub, err := g.Split(ctx, 0, 0) // has no connections whose loss rank 1 could detect
			if err != nil {
				return err
			}
			if g.Rank() == 0 {
				_, err := sub.Start(ctx, allreduce.BarrierRequest())
				return errors.Join(err, sub.Close(), g.Barrier(ctx))
			}
			assert.NoError(t, g.Barrier(ctx))
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			assert.ErrorIs(t, sub.Barrier(ctx), allreduce.ErrClosed)
			return sub.Close()
		}))
	}
}
