//go:build linux && cgo

package gpu_test

import (
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/internal/test/cudatest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// compareWithHost checks that random calls on the Stream have the same bits as on host memory.
func (r *streamRank) compareWithHost(seed uint64, rounds, maxBytes int) {
	comparison{seed: seed, rounds: rounds, maxBytes: maxBytes}.run(r.rank, func(requests []allreduce.Request) {
		r.meet()
		for _, request := range requests {
			require.NoError(r.t, r.s.Do(r.ctx, request))
		}
		r.wait()
	})
}

func TestStreamHasTheBitsOfTheHost(t *testing.T) {
	seed := testenv.Seed(t)
	sizes, rounds, maxBytes := []int{1, 2, 3, 4, 7, 8, 16}, 40, 16<<20
	if onFakeDriver() {
		sizes, rounds, maxBytes = []int{1, 2, 3, 5}, fakeRounds(5), 1<<20
	}

	for _, ranks := range sizes {
		t.Run(fmt.Sprint(ranks), func(t *testing.T) {
			compare := func(r *streamRank) {
				rounds := rounds
				if !r.s.PeerAccess() { // the kernels only copy
					rounds /= 5
				}
				r.compareWithHost(seed+uint64(ranks), rounds, maxBytes)
				r.close()
			}

			// Only the kernels with peer access depend on the number of ranks. For the others, see "Avoiding deadlocks" in the guide.
			if ranks > 8 {
				onStreamPath(t, "peer access", ranks, compare, nil)
			} else {
				onEachStreamPath(t, ranks, compare)
			}
		})
	}
}

// TestStreamLongCalls reuses the buffers of the windows many times without a pause. cuda/test.sh requires that it fails if a
// release or an acquire is missing from the kernel.
func TestStreamLongCalls(t *testing.T) {
	n := 64 << 20
	if onFakeDriver() {
		n = 512 << 10
	}

	runRanks(t, 2, paths["peer access"], func(one *rank) {
		r := one.openStream()
		values := make([]float32, n)
		for i := range values {
			values[i] = float32(i % 65521 * (r.Rank() + 1))
		}
		x := upload(t, r.device, values)
		r.meet()

		for range 3 {
			require.NoError(t, gpu.AllReduce(r.ctx, r.s, x, x, reduce.Sum))
		}
		r.wait()
		for i, got := range download(t, x) {
			if want := float32(i % 65521 * 12); got != want {
				require.Failf(t, "wrong sum", "element %d is %v, want %v", i, got, want)
			}
		}
		r.close()
	})
}

func TestStreamFollowsTheProgram(t *testing.T) {
	onEachStreamPath(t, 3, func(r *streamRank) {
		const n = 3000
		pooled, err := gpu.At[float32](r.device, r.program.AllocFromPool(4*n), n)
		require.NoError(t, err)
		mapped, err := gpu.At[float32](r.device, r.program.AllocVirtual(4*n), n)
		require.NoError(t, err)
		r.program.Synchronize(cudatest.DefaultStream)
		r.meet()

		r.program.Fill(r.stream, pooled.Memory(), float32(r.Rank()+1))
		require.NoError(t, gpu.AllReduce(r.ctx, r.s, mapped, pooled, reduce.Sum))
		r.program.Fill(r.stream, pooled.Memory(), -1)
		r.wait()

		r.requireAll(mapped, 6, "the sum")
		r.requireAll(pooled, -1, "the source")
		r.close()
	})
}

func TestStreamInAGraph(t *testing.T) {
	var launched sync.WaitGroup // a barrier on the group could fail if a rank leaves it late
	onEachStreamPath(t, 2, func(r *streamRank) {
		launched.Add(1)
		short, long := r.filled(100, 1), r.filled(100_000, 1)
		graph := r.program.Capture(r.stream, cudatest.ThreadLocal, func() {
			require.NoError(t, gpu.AllReduce(r.ctx, r.s, short, short, reduce.Sum))
			require.NoError(t, gpu.AllReduce(r.ctx, r.s, long, long, reduce.Sum))
			assert.ErrorIs(t, r.s.Wait(r.ctx), allreduce.ErrInvalid)
			assert.ErrorIs(t, r.s.Close(), allreduce.ErrInvalid)
		})
		r.requireAll(short, 1, "after the capture")
		r.meet()

		for range 5 {
			r.program.Launch(graph, r.stream)
			require.NoError(t, gpu.AllReduce(r.ctx, r.s, short, short, reduce.Sum))
		}
		r.wait()
		r.requireAll(short, 1<<10, "after the replays")
		r.requireAll(long, 1<<5, "after the replays")
		assert.EqualValues(t, 15, r.s.FlightRecord().Collectives)

		// The next Stream gets the memory in which the graph looks for its state.
		r.close()
		r.reopen()
		r.program.Launch(graph, r.stream)
		r.program.Synchronize(r.stream)
		launched.Done()
		launched.Wait()
		assert.Error(t, r.s.Wait(r.ctx))
		assert.ErrorContains(t, r.awaitFailure(), "capture it again")
		r.requireSpoiled(short)
		r.requireSpoiled(long)
		r.close()
	})
}

// TestStreamRecord makes more calls than the kernels remember, and than may wait for the GPU.
func TestStreamRecord(t *testing.T) {
	const calls = 300
	runRanks(t, 2, paths["peer access"], func(one *rank) {
		r := one.openStream()
		x := r.filled(calls, 1)
		enqueue := func() {
			for i := range calls {
				require.NoError(t, gpu.AllReduce(r.ctx, r.s, x.Slice(0, i+1), x.Slice(0, i+1), reduce.Max))
			}
		}
		graph := r.program.Capture(r.stream, cudatest.ThreadLocal, enqueue)
		r.meet()

		r.program.Launch(graph, r.stream)
		r.wait()
		enqueue()
		r.wait()

		record := r.s.FlightRecord()
		assert.EqualValues(t, 2*calls, record.Collectives)
		assert.Empty(t, record.Running)
		require.GreaterOrEqual(t, len(record.Operations), 250)
		for _, o := range record.Operations {
			assert.Equal(t, fmt.Sprintf("allreduce #%d of %d float32 with max", o.Seq, o.Seq-calls), o.Call)
		}
		r.close()
	})
}

func TestStreamDoesNotAllocate(t *testing.T) {
	runRanks(t, 1, paths["peer access"], func(one *rank) {
		r := one.openStream()
		x := r.filled(100, 1)
		allocations := testing.AllocsPerRun(20, func() {
			for _, part := range [...]gpu.Array[float32]{x, x.Slice(0, 10)} {
				if err := gpu.AllReduce(r.ctx, r.s, part, part, reduce.Sum); err != nil {
					t.Error(err)
				}
			}
		})
		assert.Zero(t, allocations)
		r.close()
	})
}

func TestStreamRefusesCalls(t *testing.T) {
	onEachStreamPath(t, 2, func(r *streamRank) {
		x := r.filled(4, 1)
		freed, err := gpu.Alloc[float32](r.device, 4)
		require.NoError(t, err)
		require.NoError(t, freed.Free())
		withEvent := gpu.AllReduceRequest(x, x, reduce.Sum)
		withEvent.WaitEvent = cuda.Event(r.program.Record(r.stream))
		withCounts := gpu.AllGatherRequest(x, x.Slice(2*r.Rank(), 2*r.Rank()+2))
		withCounts.Counts = []int{2, 2}
		userOp := reduce.Func("first", false, func(in, inout []float32) { copy(inout, in) })
		host := make([]float32, 4)
		r.meet()

		for text, request := range map[string]allreduce.Request{
			"the device of the stream": allreduce.AllReduceRequest(host, host, reduce.Sum),
			"was freed":                gpu.AllReduceRequest(freed, x, reduce.Sum),
			"dst has 3 elements":       gpu.AllReduceRequest(x.Slice(0, 3), x, reduce.Sum),
			"overlap":                  gpu.AllReduceRequest(x.Slice(0, 3), x.Slice(1, 4), reduce.Sum),
			"takes no events":          withEvent,
		} {
			err := r.s.Do(r.ctx, request)
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, text)
		}
		for _, request := range []allreduce.Request{
			gpu.SendRequest(x, 0), allreduce.BarrierRequest(), withCounts,
			gpu.AllReduceRequest(x, x, userOp), gpu.AllReduceRequest(x, x, reduce.Sum.Prescale(2)),
		} {
			for range 2 {
				assert.ErrorIs(t, r.s.Do(r.ctx, request), allreduce.ErrNotSupported)
			}
		}

		require.NoError(t, gpu.AllReduce(r.ctx, r.s, x, x, reduce.Sum))
		r.wait()
		r.requireAll(x, 2, "after the refused calls")

		r.close()
		assert.ErrorIs(t, gpu.AllReduce(r.ctx, r.s, x, x, reduce.Sum), allreduce.ErrClosed)
		assert.ErrorIs(t, r.s.Wait(r.ctx), allreduce.ErrClosed)
		assert.ErrorIs(t, r.s.Close(), allreduce.ErrClosed)
	})
}

func TestOpenStreamRefusesStreams(t *testing.T) {
	const perThread = 2 // CU_STREAM_PER_THREAD
	runRanks(t, 2, paths["peer access"], func(r *rank) {
		own := uintptr(r.program.NewStream(cudatest.NonBlocking))
		blocking := uintptr(r.program.NewStream(cudatest.Blocking))
		first, err := allreduce.BroadcastValue(r.ctx, r.Group, own, 0)
		require.NoError(t, err)

		for _, c := range []struct {
			streams [2]uintptr
			text    string
		}{
			{[2]uintptr{own, perThread}, "per-thread default stream"},
			{[2]uintptr{0, own}, "cudaStreamNonBlocking"},
			{[2]uintptr{own, blocking}, "cudaStreamNonBlocking"},
			{[2]uintptr{first, first}, "its own stream"},
		} {
			_, err := r.OpenStream(r.ctx, r.device, c.streams[r.Rank()])
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, c.text)
		}

		_, err = r.OpenStream(r.ctx, nil, own)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		r.openStream().close()
	})
}
