package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// newDeviceSums returns in-place sums of n elements each, in one new allocation of d. It also runs one such sum, which opens
// the connections.
func newDeviceSums(ctx context.Context, g *allreduce.Group, d *reducetest.Device, calls, n int) ([]allreduce.Request, error) {
	all, err := d.Alloc(calls * 4 * n)
	if err != nil {
		return nil, err
	}

	requests := make([]allreduce.Request, calls)
	for i := range requests {
		x := all.Slice(i*4*n, 4*n)
		upload(d, x, reducetest.Noise(g.Rank(), n))
		requests[i] = sumRequest(x)
	}
	return requests, g.Do(ctx, sumRequest(mem.Of(make([]float32, n))))
}

// TestStartedDeviceCallsShareRoundTrips checks that started calls on a GPU take as many round trips as one blocking call on
// host memory, and have its bits.
func TestStartedDeviceCallsShareRoundTrips(t *testing.T) {
	const calls = 4
	for _, op := range []reduce.Op{reduce.Sum, reduce.Avg.Wide(), reduce.Sum.Quantized()} {
		for _, n := range []int{3, 60_000} { // steps and the progress loop
			devices := newDevices(t, 3)
			onSlowNetwork(t, []int{1, 1, 1}, "", func(ctx context.Context, g *allreduce.Group) error {
				d := devices[g.Rank()]
				requests, err := newDeviceSums(ctx, g, d, calls, n)
				if err != nil {
					return err
				}
				for i := range requests {
					requests[i].Op = op
				}

				want := make([]float32, n)
				blocking := allreduce.AllReduceRequest(want, reducetest.Noise(g.Rank(), n), op)
				if err := g.Do(ctx, blocking); err != nil { // connects, if op needs another algorithm
					return err
				}
				one, err := countHops(ctx, g, func() error { return g.Do(ctx, blocking) })
				if err != nil {
					return err
				}
				all, err := countHops(ctx, g, func() error { return startAndWaitForAll(ctx, g, requests) })

				assert.Equal(t, one, all, "hops of %v on %d elements", op, n)
				for i, r := range requests {
					assert.True(t, holds(d, r.Dst, want), "call %d of %v on %d elements", i, op, n)
				}
				return err
			})
		}
	}
}

// TestDoneEventsDoNotPreventOverlap begins with a call that returns before its result is on the GPU. The next one has to
// wait for that, but the others overlap.
func TestDoneEventsDoNotPreventOverlap(t *testing.T) {
	const calls, n = 10, 100
	devices := newDevices(t, 2)
	onSlowNetwork(t, []int{1, 1}, "", func(ctx context.Context, g *allreduce.Group) error {
		d := devices[g.Rank()]
		requests, err := newDeviceSums(ctx, g, d, calls, n)
		if err != nil {
			return err
		}
		for i := range requests {
			requests[i].DoneEvent = make(chan struct{})
		}

		hops, err := countHops(ctx, g, func() error {
			return errors.Join(g.Do(ctx, requests[0]), startAndWaitForAll(ctx, g, requests[1:]))
		})
		if err != nil {
			return err
		}

		assert.EqualValues(t, 3, hops)
		for i, r := range requests {
			<-r.DoneEvent.(chan struct{})
			assert.True(t, holds(d, r.Dst, reducetest.SumOfNoise(2, n)), "call %d", i)
		}
		return nil
	})
}

// TestLaterWaitEventHoldsUpNoEarlierCall writes the input of each call only after the previous call has completed.
func TestLaterWaitEventHoldsUpNoEarlierCall(t *testing.T) {
	leak.Check(t)
	for _, n := range []int{100, 100_000} {
		devices := newDevices(t, 2)
		requireNoErrors(t, runGroup(t, 2, gpuConfig("tcp"), func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			requests, err := newDeviceSums(ctx, g, d, 5, n)
			if err != nil {
				return err
			}
			for i := range requests {
				clear(d.Host(requests[i].Src))
				requests[i].WaitEvent = make(chan struct{})
			}

			started, err := startAll(ctx, g, requests)
			if err != nil {
				return err
			}
			for i, r := range requests {
				started[i].Done() // lets the worker run the call, which may then read too early
				upload(d, r.Src, reducetest.Noise(g.Rank(), n))
				close(r.WaitEvent.(chan struct{}))

				if err := started[i].Wait(ctx); err != nil {
					return err
				}
				assert.True(t, holds(d, r.Dst, reducetest.SumOfNoise(2, n)), "call %d on %d elements", i, n)
			}
			return nil
		}))
	}
}

// TestWaitEventCompletesWhileNetworkIsIdle checks that rank 0 goes on with its third call while the second waits for rank 1.
func TestWaitEventCompletesWhileNetworkIsIdle(t *testing.T) {
	const n = 1000
	devices := newDevices(t, 2)
	written := make(chan struct{})
	var early atomic.Pointer[allreduce.Group]

	requireNoErrors(t, runGroup(t, 2, gpuConfig("tcp"), func(ctx context.Context, g *allreduce.Group) error {
		requests, err := newDeviceSums(ctx, g, devices[g.Rank()], 3, n)
		if err != nil {
			return err
		}

		if g.Rank() == 0 {
			// The first call may run alone. It waits until the others are queued, so that those overlap.
			requests[0].WaitEvent = make(chan struct{})
			requests[2].WaitEvent = written
			started, err := startAll(ctx, g, requests)
			close(requests[0].WaitEvent.(chan struct{}))
			err = errors.Join(err, started[0].Wait(ctx))
			early.Store(g)
			return errors.Join(err, waitForAll(ctx, started))
		}

		if err := g.Do(ctx, requests[0]); err != nil {
			return err
		}
		awaitWaitingFor(ctx, &early, 1)
		close(written)

		const copies = 4 // the first call's two, and the inputs of the others
		for devices[0].HostTransferBytes.Load() < copies*4*n && ctx.Err() == nil {
			runtime.Gosched()
		}
		return startAndWaitForAll(ctx, g, requests[1:])
	}))
}

// TestOverlappingCallNamesItsWaitEvent checks that a timeout names the rank whose wait event never completes.
func TestOverlappingCallNamesItsWaitEvent(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	devices := newDevices(t, 2)

	// Only rank 0 has a deadline, and it enters when rank 1 is waiting for the event.
	var stuck atomic.Pointer[allreduce.Group]
	errs := runGroup(t, 2, gpuConfig("tcp"), func(ctx context.Context, g *allreduce.Group) error {
		requests, err := newDeviceSums(ctx, g, devices[g.Rank()], 3, 1000)
		if err != nil {
			return err
		}
		if g.Rank() == 1 {
			requests[0].WaitEvent = make(chan struct{})
			stuck.Store(g)
			return startAndWaitForAll(ctx, g, requests)
		}

		awaitWaitingFor(ctx, &stuck, 1)
		ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		return g.Do(ctx, requests[0])
	})

	for rank, err := range errs {
		assertBlames(t, err, 1, "rank %d", rank)
		assert.ErrorContains(t, err, "Request.WaitEvent", "rank %d", rank)
	}
}

// TestDeviceLostAmongStartedCalls fails a GPU at each of its copies. A call must either fail or have the right result.
func TestDeviceLostAmongStartedCalls(t *testing.T) {
	leak.Check(t)
	const calls = 4
	n := pick(testenv.Rand(t), 100, 100_000)

	for copies := int64(1); copies < 2*calls; copies++ {
		devices := newDevices(t, 2)
		devices[1].FailAfter = copies

		errs := runGroup(t, 2, gpuConfig("tcp"), func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			requests, err := newDeviceSums(ctx, g, d, calls, n)
			if err != nil {
				return err
			}

			started, err := startAll(ctx, g, requests)
			for i, w := range started {
				if failure := w.Wait(ctx); failure != nil {
					err = failure
					continue
				}
				assert.True(t, holds(d, requests[i].Dst, reducetest.SumOfNoise(2, n)), "call %d after %d copies", i, copies)
			}
			return errors.Join(err, g.Barrier(ctx))
		})

		for rank, err := range errs {
			assert.ErrorContains(t, err, reducetest.ErrLost.Error(), "rank %d after %d copies", rank, copies)
		}
	}
}

// TestOverlappingCopiesHaveSpans checks that each copy appears in the trace of its own call.
func TestOverlappingCopiesHaveSpans(t *testing.T) {
	const calls, n = 4, 1000
	devices := newDevices(t, 2)
	trace := new(observe.Trace)
	configs := sameConfigs(2, gpuConfig("tcp"))
	configs[0].Observer = trace

	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		requests, err := newDeviceSums(ctx, g, devices[g.Rank()], calls, n)
		if err != nil {
			return err
		}
		return startAndWaitForAll(ctx, g, requests)
	}))

	copiedBySeq := map[uint64]int{}
	for _, span := range trace.Records()[0].Spans {
		if span.Stage == observe.Copying {
			copiedBySeq[span.Seq] += span.Bytes
		}
	}
	onHost := copiedBySeq[1] // see newDeviceSums
	for seq := uint64(2); seq < 2+calls; seq++ {
		assert.Equal(t, onHost+2*4*n, copiedBySeq[seq], "call %d", seq)
	}
}

// TestStoresDoNotWaitForEachOther lets no result reach the device of rank 0 until the copies of all results have been enqueued.
func TestStoresDoNotWaitForEachOther(t *testing.T) {
	const calls = 4
	for _, n := range []int{100, 100_000} { // steps and the progress loop
		devices := newDevices(t, 2)
		allStarted := make(chan struct{})
		requireNoErrors(t, runGroup(t, 2, gpuConfig("tcp"), func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			requests, err := newDeviceSums(ctx, g, d, calls, n)
			if err != nil {
				return err
			}

			// A call on the host holds up the others until all are queued, so that none runs alone.
			requests = append([]allreduce.Request{sumRequest(mem.Of(make([]float32, n)))}, requests...)
			if g.Rank() == 1 {
				<-allStarted
				return startAndWaitForAll(ctx, g, requests)
			}

			d.BlockUploads = make(chan struct{})
			loadsAndStores := d.HostTransferBytes.Load() + int64(2*calls*4*n)
			go func() {
				defer close(d.BlockUploads)
				for d.HostTransferBytes.Load() < loadsAndStores && ctx.Err() == nil {
					runtime.Gosched()
				}
			}()

			started, err := startAll(ctx, g, requests)
			close(allStarted)
			return errors.Join(err, waitForAll(ctx, started))
		}))
	}
}

// TestRandomStartedDeviceCalls is TestRandomStartedCalls with the arenas of most ranks on GPUs.
func TestRandomStartedDeviceCalls(t *testing.T) {
	testenv.Long(t)
	seeds := testenv.Rand(t)
	for i := range costlyIterations(2, 12) {
		seed := seeds.Uint64()
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			configs, description := randomCluster(rng)
			if i%2 == 0 { // with one rank on each host, all calls can overlap
				configs = sameConfigs(2+rng.IntN(3), gpuConfig("tcp"))
				description = fmt.Sprint(len(configs), " hosts")
			}
			s := newCallScript(rng, len(configs))
			devices := newDevices(t, len(configs))
			if oneIn(rng, 2) {
				configs[0].Device = devices[0]
			}
			t.Log(description)

			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				rng := rand.New(rand.NewPCG(seed, uint64(1+g.Rank())))
				if oneIn(rng, 4) {
					return s.run(ctx, g, rng)
				}

				d := devices[g.Rank()]
				arena, err := d.Alloc(len(s.before[g.Rank()]))
				if err != nil {
					return err
				}
				return s.runIn(ctx, g, rng, arena, d.Host(arena))
			}))
		})
	}
}
