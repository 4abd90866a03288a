package allreduce_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// waitsFor returns the time for which the process of g has waited for a launch rank.
func waitsFor(g *allreduce.Group, launchRank int) observe.Waits {
	var sum observe.Waits
	for _, w := range g.FlightRecord().Account.Total.Waits {
		if w.LaunchRank == launchRank {
			sum.Add(w)
		}
	}
	return sum
}

// TestAccountNamesTheLateProcess lets launch rank 1 make its call only after the account of launch rank 0 shows
// a wait for it. The call is in a subgroup in which their ranks are swapped.
func TestAccountNamesTheLateProcess(t *testing.T) {
	const (
		early, late = 1, 0 // ranks in the subgroup
		lateness    = 30 * time.Millisecond
	)
	allReduce := func(n int) func(*allreduce.Group) allreduce.Request {
		return func(*allreduce.Group) allreduce.Request {
			x := make([]float32, n)
			return allreduce.AllReduceRequest(x, x, reduce.Sum)
		}
	}
	message := func(n, from int) func(*allreduce.Group) allreduce.Request {
		return func(g *allreduce.Group) allreduce.Request {
			if g.Rank() == from {
				return allreduce.SendRequest(make([]float32, n), 1-from)
			}
			return allreduce.RecvRequest(make([]float32, n), from)
		}
	}
	requests := map[string]func(*allreduce.Group) allreduce.Request{
		"small allreduce": allReduce(1),
		"large allreduce": allReduce(1 << 20),
		"short receive":   message(1, late),
		"long receive":    message(1<<20, late),
		"long send":       message(1<<20, early),
	}
	calls := map[string]func(context.Context, *allreduce.Group, allreduce.Request) error{
		"do": func(ctx context.Context, g *allreduce.Group, r allreduce.Request) error { return g.Do(ctx, r) },
		"wait": func(ctx context.Context, g *allreduce.Group, r allreduce.Request) error {
			w, err := g.Start(ctx, r)
			if err != nil {
				return err
			}
			return w.Wait(t.Context()) // another context, so that a collective runs in the background
		},
		"done": func(ctx context.Context, g *allreduce.Group, r allreduce.Request) error {
			w, err := g.Start(ctx, r)
			if err != nil {
				return err
			}
			<-w.Done()
			return w.Wait(ctx)
		},
	}

	for transportName, launch := range sampleLaunchers(t, launchers()) {
		for requestName, request := range sorted(requests) {
			for callName, call := range sampleMap(testenv.Rand(t), 1, calls) {
				t.Run(transportName+"/"+requestName+"/"+callName, func(t *testing.T) {
					t.Parallel()
					observer := make(chan *allreduce.Group, 1)
					errs := launch(t, 2, allreduce.Config{}, func(ctx context.Context, world *allreduce.Group) error {
						g, err := world.Sub(ctx, []int{1, 0})
						if err != nil {
							return err
						}
						defer g.Close()

						before := waitsFor(world, 1)
						if g.Rank() == early {
							observer <- world
						} else {
							other := <-observer
							target := waitsFor(other, 1).Time + lateness
							for ctx.Err() == nil && waitsFor(other, 1).Time < target {
								<-time.After(time.Millisecond)
							}
						}
						if err := call(ctx, g, request(g)); err != nil || g.Rank() == late {
							return err
						}

						assert.GreaterOrEqual(t, waitsFor(world, 1).Time-before.Time, lateness)
						operations := g.FlightRecord().Operations
						stall := operations[len(operations)-1].Stall
						assert.Equal(t, late, stall.Peer)
						assert.Positive(t, stall.End.Sub(stall.Start))
						return nil
					})
					assert.NoError(t, errors.Join(errs...))
				})
			}
		}
	}
}

// TestAccountIgnoresOverlap checks that a started collective costs nothing while no caller is blocked.
func TestAccountIgnoresOverlap(t *testing.T) {
	t.Run("without Done", func(t *testing.T) { testOverlap(t, false) })
	t.Run("with an early call of Done", func(t *testing.T) { testOverlap(t, true) })
}

// computeBesideChannel runs a barrier as a program does that asks for its channel early, and then computes until
// well after its completion. Rank 1 enters when it can receive from watched.
func computeBesideChannel(ctx context.Context, g *allreduce.Group, watched chan struct{}) error {
	if g.Rank() == 1 {
		<-watched
		return g.Barrier(ctx)
	}

	w, err := g.Start(ctx, allreduce.BarrierRequest())
	if err != nil {
		return err
	}
	done := w.Done()
	watched <- struct{}{}
	<-done
	<-time.After(10 * time.Millisecond)
	return w.Wait(ctx)
}

func testOverlap(t *testing.T, callsDone bool) {
	synctest.Test(t, func(t *testing.T) {
		measured := make(chan struct{})
		watched := make(chan struct{})
		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			for step := 0; callsDone && step < 2; step++ {
				if err := computeBesideChannel(ctx, g, watched); err != nil {
					return err
				}
			}
			if g.Rank() == 1 {
				<-measured
				return g.Barrier(ctx)
			}

			before := g.FlightRecord().Account.Total
			w, err := g.Start(ctx, allreduce.BarrierRequest())
			if err != nil {
				return err
			}
			if callsDone {
				w.Done()
			}

			record := g.FlightRecord()
			hasStalled := func() bool {
				return len(record.Running) > 0 && record.Running[0].Start != 0 && record.Time.Sub(record.Running[0].Start) > 10*time.Millisecond
			}
			for ctx.Err() == nil && !hasStalled() {
				<-time.After(time.Millisecond)
				record = g.FlightRecord()
			}
			close(measured)

			after := record.Account.Total
			assert.Equal(t, before.Waits, after.Waits)
			assert.Equal(t, before.Transferring, after.Transferring)
			assert.Greater(t, after.Computing, before.Computing)
			return w.Wait(ctx)
		}, allreducetest.InProcess())
	})
}

// TestAccountIgnoresPolling checks that a process that looks at a channel between its tasks is computing.
func TestAccountIgnoresPolling(t *testing.T) {
	requests := map[string][2]allreduce.Request{
		"collective": {allreduce.BarrierRequest(), allreduce.BarrierRequest()},
		"message":    {allreduce.RecvRequest(make([]byte, 1), 1), allreduce.SendRequest(make([]byte, 1), 0)},
	}
	for name, byRank := range sorted(requests) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				measured := make(chan struct{})
				allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
					if g.Rank() == 1 {
						<-measured
						return g.Do(ctx, byRank[1])
					}

					w, err := g.Start(ctx, byRank[0])
					if err != nil {
						return err
					}
					var waits []observe.Waits
					for range 4 {
						w.Done()
						waits = append(waits, waitsFor(g, 1))
						<-time.After(10 * time.Millisecond)
					}
					close(measured)

					assert.Equal(t, waits[2], waits[3])
					return w.Wait(ctx)
				}, allreducetest.InProcess())
			})
		})
	}
}

// TestAccountSamplesSmallCollectives uses a single rank, whose collectives never stall.
func TestAccountSamplesSmallCollectives(t *testing.T) {
	g, err := allreduce.Join(t.Context(), allreduce.Config{WorldSize: 1})
	require.NoError(t, err)
	defer g.Close()

	x := make([]float32, 16)
	for range 10_000 {
		assert.NoError(t, allreduce.AllReduce(t.Context(), g, x, reduce.Sum))
	}

	record := g.FlightRecord()
	var timed time.Duration
	for _, o := range record.Operations {
		timed += o.Duration()
	}
	assert.Greater(t, record.Account.Total.Transferring, timed)
}
