//go:build linux && cgo

package gpu_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/internal/test/cudatest"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestSameBitsAsSlices runs each operation on slices and on arrays, with data whose sums depend on their order.
func TestSameBitsAsSlices(t *testing.T) {
	const ranks, root = 3, 1
	type array = gpu.Array[float32]
	random := testenv.Rand(t)
	blockLengths := []int{1 + random.IntN(100), 50_000 + random.IntN(50_000)}

	onEachPath(t, ranks, func(r *rank) {
		ctx, g := r.ctx, r.Group
		next, previous := (r.Rank()+1)%ranks, (r.Rank()+ranks-1)%ranks

		operations := []struct {
			name                 string
			dstBlocks, srcBlocks int
			onSlices             func(dst, src []float32) error
			onArrays             func(dst, src array) error
		}{
			{"AllReduce", 1, 1,
				func(dst, src []float32) error { return allreduce.AllReduceTo(ctx, g, dst, src, reduce.Avg) },
				func(dst, src array) error { return gpu.AllReduce(ctx, g, dst, src, reduce.Avg) }},
			{"Reduce", 1, 1,
				func(dst, src []float32) error { return allreduce.Reduce(ctx, g, dst, src, reduce.Sum, root) },
				func(dst, src array) error { return g.Do(ctx, gpu.ReduceRequest(dst, src, reduce.Sum, root)) }},
			{"ReduceScatter", 1, ranks,
				func(dst, src []float32) error { return allreduce.ReduceScatter(ctx, g, dst, src, reduce.Sum) },
				func(dst, src array) error { return gpu.ReduceScatter(ctx, g, dst, src, reduce.Sum) }},
			{"Scan", 1, 1,
				func(dst, src []float32) error { return allreduce.Scan(ctx, g, dst, src, reduce.Sum) },
				func(dst, src array) error { return g.Do(ctx, gpu.ScanRequest(dst, src, reduce.Sum)) }},
			{"AllGather", ranks, 1,
				func(dst, src []float32) error { return allreduce.AllGather(ctx, g, dst, src) },
				func(dst, src array) error { return gpu.AllGather(ctx, g, dst, src) }},
			{"Gather", ranks, 1,
				func(dst, src []float32) error { return allreduce.Gather(ctx, g, dst, src, root) },
				func(dst, src array) error { return g.Do(ctx, gpu.GatherRequest(dst, src, root)) }},
			{"Scatter", 1, ranks,
				func(dst, src []float32) error { return allreduce.Scatter(ctx, g, dst, src, root) },
				func(dst, src array) error { return g.Do(ctx, gpu.ScatterRequest(dst, src, root)) }},
			{"AllToAll", ranks, ranks,
				func(dst, src []float32) error { return allreduce.AllToAll(ctx, g, dst, src) },
				func(dst, src array) error { return gpu.AllToAll(ctx, g, dst, src) }},
			{"Broadcast", 1, 0,
				func(x, _ []float32) error { return allreduce.Broadcast(ctx, g, x, root) },
				func(x, _ array) error { return gpu.Broadcast(ctx, g, x, root) }},
			{"Send and Recv", 1, 1,
				func(dst, src []float32) error {
					return g.Do(ctx, allreduce.Batch(allreduce.SendRequest(src, next), allreduce.RecvRequest(dst, previous)))
				},
				func(dst, src array) error {
					return g.Do(ctx, allreduce.Batch(gpu.SendRequest(src, next), gpu.RecvRequest(dst, previous)))
				}},
		}

		for _, n := range blockLengths {
			for _, op := range operations {
				dst := reducetest.Noise(ranks+r.Rank(), n*op.dstBlocks)
				src := reducetest.Noise(r.Rank(), n*op.srcBlocks)
				dstArray := upload(r.t, r.device, dst)
				srcArray := upload(r.t, r.device, src)

				require.NoError(r.t, op.onSlices(dst, src), op.name)
				require.NoError(r.t, op.onArrays(dstArray, srcArray), op.name)
				sameBits := string(mem.Of(dst).Bytes()) == string(mem.Of(download(r.t, dstArray)).Bytes())
				require.True(r.t, sameBits, "rank %d: %s with blocks of %d elements", r.Rank(), op.name, n)
			}
		}
	})
}

// TestOtherAllocators gives each rank another kind of memory, of which peers can map only the first.
func TestOtherAllocators(t *testing.T) {
	const n = 1_200_000 // spans three allocations of the virtual memory API

	onEachPath(t, 3, func(r *rank) {
		address := r.filled(n, 0).Memory().Address()
		switch r.Rank() {
		case 1:
			address = r.program.AllocFromPool(4 * n)
		case 2:
			address = r.program.AllocVirtual(4 * n)
		}
		whole, err := gpu.At[float32](r.device, address, n)
		require.NoError(r.t, err)
		x := whole.Slice(3, n)

		sumAndPassOn := func(situation string) {
			r.fillSlowly(cudatest.DefaultStream, x, float32(r.Rank()+1))
			require.NoError(r.t, gpu.AllReduce(r.ctx, r.Group, x, x, reduce.Sum))
			r.requireAll(x, 6, situation)

			half := x.Len() / 2
			out, in := x.Slice(0, half), x.Slice(half, 2*half)
			r.fillSlowly(cudatest.DefaultStream, out, float32(r.Rank()))
			shift := allreduce.Batch(gpu.SendRequest(out, (r.Rank()+2)%3), gpu.RecvRequest(in, (r.Rank()+1)%3))
			require.NoError(r.t, r.Do(r.ctx, shift))
			r.requireAll(in, float32((r.Rank()+1)%3), situation)
		}

		sumAndPassOn("unregistered")
		registration, err := r.Register(x.Memory())
		require.NoError(r.t, err)
		sumAndPassOn("registered")
		require.NoError(r.t, registration.Close())
	})
}
