package reduce_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/reduce"
)

// sizes lists operand sizes that range from cache-resident to memory-bound.
var sizes = []struct {
	name  string
	bytes int
}{
	{"32K", 32 << 10},
	{"256K", 256 << 10},
	{"1M", 1 << 20},
	{"8M", 8 << 20},
	{"64M", 64 << 20},
	{"256M", 256 << 20},
}

// benchA and benchB are page-aligned operands of the largest size, shared by all benchmarks.
var benchA, benchB []byte

func operands(n int) (a, b []byte) {
	if benchA == nil {
		const pageSize = 4096
		largest := sizes[len(sizes)-1].bytes
		benchA = make([]byte, largest)
		benchB = make([]byte, largest)

		// Fault the pages in before anything is timed.
		for i := 0; i < largest; i += pageSize {
			benchA[i] = 0
			benchB[i] = 0
		}
	}
	return benchA[:n], benchB[:n]
}

// BenchmarkSumFloat32 sums in place. It reports the bytes of one operand; memory traffic is three
// times that (two reads and one write).
func BenchmarkSumFloat32(b *testing.B) {
	for _, v := range reduce.Variants(reduce.Sum, reduce.Float32) {
		for _, size := range sizes {
			b.Run(v.Name+"/"+size.name, func(b *testing.B) {
				x, y := operands(size.bytes)
				b.SetBytes(int64(size.bytes))
				for b.Loop() {
					v.Kernel(y, x, y)
				}
			})
		}
	}
}

// BenchmarkReducer compares a Reducer with repeated pairwise kernels. It reports the bytes of the
// result.
func BenchmarkReducer(b *testing.B) {
	for _, typ := range []reduce.Type{reduce.F16, reduce.BF16, reduce.Float32} {
		for _, size := range []int{16 << 10, 1 << 20} {
			for _, count := range []int{2, 4} {
				benchmarkSum(b, typ, size, count)
			}
		}
	}
}

// benchmarkSum sums count inputs of size bytes in both ways.
func benchmarkSum(b *testing.B, typ reduce.Type, size, count int) {
	reducer, _ := reduce.Sum.Reducer(typ)
	kernel, _ := reduce.Sum.Kernel(typ)

	memory, _ := operands((count + 1) * size)
	buffers := slices.Collect(slices.Chunk(memory, size))
	dst, xs := buffers[0], buffers[1:]

	run := func(name string, sum func()) {
		b.Run(fmt.Sprintf("%v/%dK/%d/%s", typ, size>>10, count, name), func(b *testing.B) {
			b.SetBytes(int64(size))
			for b.Loop() {
				sum()
			}
		})
	}
	run("reducer", func() { reducer.Reduce(dst, 0, xs...) })
	run("pairs", func() {
		kernel(dst, xs[0], xs[1])
		for _, x := range xs[2:] {
			kernel(dst, dst, x)
		}
	})
}

// BenchmarkKernels runs each kernel in place on operands that fit in the L2 cache.
func BenchmarkKernels(b *testing.B) {
	for _, op := range []reduce.Op{reduce.Sum, reduce.Prod, reduce.Min, reduce.Max, reduce.And} {
		for _, t := range reduce.Types() {
			for _, v := range reduce.Variants(op, t) {
				b.Run(fmt.Sprintf("%v/%v/%s", op, t, v.Name), func(b *testing.B) {
					x, y := operands(256 << 10)
					b.SetBytes(int64(len(x)))
					for b.Loop() {
						v.Kernel(y, x, y)
					}
				})
			}
		}
	}
}

// BenchmarkAvgFinish measures Avg's final division on data that fits in the L2 cache.
func BenchmarkAvgFinish(b *testing.B) {
	for _, t := range reduce.Types() {
		if !reduce.Avg.Supports(t) {
			continue
		}
		b.Run(t.String(), func(b *testing.B) {
			x, _ := operands(256 << 10)
			finish := reduce.Avg.Finish(t)
			b.SetBytes(int64(len(x)))
			for b.Loop() {
				finish(x, 3)
			}
		})
	}
}
