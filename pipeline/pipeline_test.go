package pipeline_test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

// TestAllReduceBits checks that results are bit-identical for every sub-chunk size, depth and connection
// count, both in place and out of place.
func TestAllReduceBits(t *testing.T) {
	sizes := []int{1, 2, 3, 4, 5, 8}
	if testing.Short() {
		sizes = []int{1, 3}
	}

	for _, ranks := range sizes {
		for _, algorithm := range []string{"ring", "chain", "pairwise", "flat"} {
			testBits(t, planOf(schedule.AllReduce, algorithm, ranks))
		}
	}
}

func testBits(t *testing.T, plan schedule.Plan) {
	leak.Check(t)
	ranks := plan.Ranks
	sums := map[int][]float32{} // by count
	for _, count := range []int{0, 1, ranks - 1, ranks, ranks + 1, 127, 1000, 40001} {
		sums[count] = referenceSum(plan, sources(ranks, count))
	}

	configs := []pipeline.Config{{}, {SubChunk: 64, Depth: 1}, {SubChunk: 100, Depth: 3}, {SubChunk: 4096, Depth: 32}}
	for _, cfg := range configs {
		for _, connsPerPeer := range []int{1, 3} {
			name := fmt.Sprintf("%s/P=%d/sub=%d/depth=%d/connections=%d", plan.Name, ranks, cfg.SubChunk, cfg.Depth, connsPerPeer)
			t.Run(name, func(t *testing.T) {
				g := newTestGroup(t, plan, cfg, connsPerPeer, nil)
				for count, want := range sums {
					manySubChunks := cfg.SubChunk > 0 && count > 100*cfg.SubChunk
					if manySubChunks && ranks != 2 {
						continue // two ranks suffice to cover thousands of sub-chunks
					}
					checkAllReduce(t, g, plan, want)
				}
			})
		}
	}
}

// checkAllReduce sums the ranks' sources out of place and then in place, and compares both with want.
func checkAllReduce(t *testing.T, g *testGroup, plan schedule.Plan, want []float32) {
	count := len(want)
	src := sources(plan.Ranks, count)
	dst := zeros(plan.Ranks, count)

	g.run(plan, reduce.Sum, count, dst, src)
	for rank := range dst {
		if !reducetest.SameBits(src[rank], reducetest.Noise(rank, count)) {
			t.Fatalf("count %d: rank %d: source was modified", count, rank)
		}
		if !reducetest.SameBits(dst[rank], want) {
			t.Fatalf("count %d: rank %d: wrong out-of-place sum", count, rank)
		}
	}

	g.run(plan, reduce.Sum, count, src, src)
	for rank := range src {
		if !reducetest.SameBits(src[rank], want) {
			t.Fatalf("count %d: rank %d: wrong in-place sum", count, rank)
		}
	}
}

func TestReduceScatter(t *testing.T) {
	leak.Check(t)
	for _, ranks := range []int{1, 2, 3, 4, 7} {
		for _, algorithm := range []string{"ring", "chain", "pairwise"} {
			testReduceScatter(t, planOf(schedule.ReduceScatter, algorithm, ranks))
		}
	}
}

func testReduceScatter(t *testing.T, plan schedule.Plan) {
	t.Helper()
	ranks := plan.Ranks
	g := newTestGroup(t, plan, pipeline.Config{SubChunk: 128, Depth: 2}, 2, nil)
	for _, count := range []int{0, 1, 33, 5000} {
		src := sources(ranks, ranks*count)
		dst := zeros(ranks, count)
		sum := referenceSum(plan, src)

		g.run(plan, reduce.Sum, count, dst, src)
		for rank := range dst {
			if !reducetest.SameBits(dst[rank], blockOf(sum, rank, count)) {
				t.Fatalf("%s P=%d count %d: rank %d: wrong block of the sum", plan.Name, ranks, count, rank)
			}
			if !reducetest.SameBits(src[rank], reducetest.Noise(rank, ranks*count)) {
				t.Fatalf("%s P=%d count %d: rank %d: source was modified", plan.Name, ranks, count, rank)
			}
		}
	}
}

func TestAllGather(t *testing.T) {
	leak.Check(t)
	for _, ranks := range []int{1, 2, 3, 4, 7} {
		plan := planOf(schedule.AllGather, "ring", ranks)
		g := newTestGroup(t, plan, pipeline.Config{SubChunk: 128, Depth: 2}, 2, nil)
		for _, count := range []int{0, 1, 33, 5000} {
			src := sources(ranks, count)
			dst := zeros(ranks, ranks*count)

			g.run(plan, reduce.Sum, count, dst, src)
			for rank := range dst {
				if !reducetest.SameBits(dst[rank], slices.Concat(src...)) {
					t.Fatalf("P=%d count %d: rank %d: wrong result", ranks, count, rank)
				}
			}
		}
	}
}

// TestChain uses the non-commutative operator a ∘ b = 2a + b to check the operand order.
func TestChain(t *testing.T) {
	leak.Check(t)
	op := reduce.Func("shift", false, func(in, inout []float32) {
		for i := range inout {
			inout[i] = in[i]*2 + inout[i]
		}
	})
	inRankOrder := func(src [][]float32) []float32 {
		result := slices.Clone(src[0])
		for _, input := range src[1:] {
			for i := range result {
				result[i] = result[i]*2 + input[i]
			}
		}
		return result
	}

	for _, ranks := range []int{1, 2, 3, 5} {
		plan := planOf(schedule.AllReduce, "chain", ranks)
		g := newTestGroup(t, plan, pipeline.Config{SubChunk: 256}, 1, nil)
		for _, count := range []int{1, 7, 3000} {
			src := sources(ranks, count)
			dst := zeros(ranks, count)
			want := inRankOrder(src)

			g.run(plan, op, count, dst, src)
			for rank := range dst {
				if !reducetest.SameBits(dst[rank], want) {
					t.Fatalf("P=%d count %d: rank %d is not in rank order", ranks, count, rank)
				}
			}
		}
	}
}

// TestFaultyTransport checks that delayed completions, full queues and spurious wakeups do not
// change results.
func TestFaultyTransport(t *testing.T) {
	leak.Check(t)
	for _, ranks := range []int{2, 5, 9} {
		for _, depth := range []int{1, 4} {
			testFaultyRing(t, schedule.AllReduce, ranks, depth)
			testFaultyRing(t, schedule.ReduceScatter, ranks, depth)
		}
	}
}

func testFaultyRing(t *testing.T, c schedule.Collective, ranks, depth int) {
	const count = 3000
	faults := transporttest.Faults{HoldPolls: 3, OneAtATime: true, SpuriousWaitEvery: 2, QueueFullEvery: 5}
	faulty := func(tr transport.Transport) transport.Transport { return transporttest.Faulty(tr, faults) }
	plan := planOf(c, "ring", ranks)
	g := newTestGroup(t, plan, pipeline.Config{SubChunk: 64, Depth: depth, RegisterThreshold: 64}, 2, faulty)

	// The deeper runs also cover unregistered buffers. They are registered on demand, except for the last
	// window of a chunk if that is shorter than RegisterThreshold, which is copied.
	g.unregistered = depth > 1

	sourceCount, resultCount := bufferLengths(c, ranks, count)
	src := sources(ranks, sourceCount)
	dst := zeros(ranks, resultCount)
	sum := ringSum(src)

	g.run(plan, reduce.Sum, count, dst, src)
	for rank := range dst {
		want := sum
		if c == schedule.ReduceScatter {
			want = blockOf(sum, rank, count)
		}
		if !reducetest.SameBits(dst[rank], want) {
			t.Fatalf("P=%d depth %d %v: rank %d differs", ranks, depth, c, rank)
		}
	}
}

func TestAvgDividesOnce(t *testing.T) {
	const ranks, count = 3, 1000
	plan := planOf(schedule.AllReduce, "ring", ranks)
	g := newTestGroup(t, plan, pipeline.Config{SubChunk: 64}, 1, nil)
	data := sources(ranks, count)
	want := ringSum(data)
	for i := range want {
		want[i] /= ranks
	}

	g.run(plan, reduce.Avg, count, data, data)
	for rank := range data {
		if !reducetest.SameBits(data[rank], want) {
			t.Fatalf("rank %d: avg is not the ring's sum divided by 3", rank)
		}
	}
}

func TestAbortEndsRun(t *testing.T) {
	leak.Check(t)
	const count = 10
	plan := planOf(schedule.AllReduce, "ring", 2)
	g := newTestGroup(t, plan, pipeline.Config{}, 1, nil)
	runner := g.runners[0]

	p, err := program.Compile(plan.Schedule(), 0)
	require.NoError(t, err)
	region, err := g.transports[0].Register(mem.Of(make([]float32, count)))
	require.NoError(t, err)
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	require.NoError(t, err)

	// Rank 1 never calls Run, so rank 0 must block on it.
	returned := make(chan error, 1)
	go func() {
		returned <- selectAndRun(t.Context(), runner, newJob(p, reducer, count, region, region))
	}()
	for runner.WaitingFor() != 1 {
		select {
		case err := <-returned:
			t.Fatalf("Run returned early: %v", err)
		default:
		}
	}

	cause := errors.New("the cause")
	runner.Abort(cause)
	require.ErrorIs(t, <-returned, cause, "Run")
}

// TestScratchBufsReservedForStraggler checks that fast peers cannot take the scratch buffers that a slow peer
// needs. If they did, the collective would deadlock and time out.
func TestScratchBufsReservedForStraggler(t *testing.T) {
	testenv.Long(t)
	// Random delays in the operator make the ranks drift apart.
	random := testenv.Rand(t)
	var randomMu sync.Mutex
	unevenSum := reduce.Func("sum", true, func(in, inout []float32) {
		randomMu.Lock()
		delayed := random.IntN(500) == 0
		randomMu.Unlock()
		if delayed {
			spinFor(50 * time.Microsecond)
		}
		for i := range inout {
			inout[i] += in[i]
		}
	})

	for _, test := range []struct {
		plan                schedule.Plan
		depth, connsPerPeer int
	}{
		{plan: planOf(schedule.AllReduce, "pairwise", 7), depth: 2, connsPerPeer: 7},
		{plan: planOf(schedule.AllReduce, "halving-doubling", 16), depth: 1, connsPerPeer: 1},
	} {
		plan := test.plan
		name := fmt.Sprintf("%s/P=%d/depth=%d/connections=%d", plan.Name, plan.Ranks, test.depth, test.connsPerPeer)
		t.Run(name, func(t *testing.T) {
			const subChunkElements, subChunksPerChunk = 16, 40
			cfg := pipeline.Config{SubChunk: subChunkElements * reduce.Float32.Size(), Depth: test.depth}
			g := newTestGroup(t, plan, cfg, test.connsPerPeer, nil)

			count := plan.Chunks * subChunksPerChunk * subChunkElements
			for range 8 {
				data := zeros(plan.Ranks, count)
				g.run(plan, unevenSum, count, data, data)
			}
		})
	}
}

// spinFor keeps the CPU busy for d.
func spinFor(d time.Duration) {
	start := time.Now()
	for time.Since(start) < d {
	}
}
