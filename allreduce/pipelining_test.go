package allreduce_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// conversionCases returns cases with and without widening, prescaling and per-rank counts. Their
// results do not depend on the reduction order. In the accumulator type, each has the size of count to
// 2×count float32 values.
func conversionCases(rnd *rand.Rand, collective schedule.Collective, ranks, count int) []matrixCase {
	cases := []matrixCase{
		{typ: reduce.Float32, op: reduce.Sum},
		{typ: reduce.BF16, op: reduce.Sum},
		{typ: reduce.Int8, op: reduce.Avg},
		{typ: reduce.Float32, op: reduce.Avg, prescaled: true},
		{typ: reduce.F16, op: reduce.Sum, prescaled: true},
	}

	for i := range cases {
		m := &cases[i]
		m.collective = collective
		m.exact = true
		m.root = rnd.IntN(ranks)
		m.seed = rnd.Uint64()
		bytes := 4 * (count + rnd.IntN(count))
		m.count = bytes / m.op.Accumulator(m.typ).Size()
		if !collective.HasBlocks() {
			continue
		}

		m.count /= ranks
		if oneIn(rnd, 2) {
			counts := generate(ranks, func() int { return rnd.IntN(4) * m.count / 2 }) // 0 to 1.5 blocks
			m.sendCounts = [][]int{counts}
		}
	}
	return cases
}

func runCases(t *testing.T, configs []allreduce.Config, cases []matrixCase) {
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		for _, m := range cases {
			rnd := rankRand(^m.seed, g.Rank()) // m.seed itself generates the inputs
			if err := m.run(ctx, g, rnd); err != nil {
				return err
			}
		}
		return g.Barrier(ctx)
	}))
}

// TestManyWindows runs the pipelined algorithms with tiny sub-chunks, which exercises their flow
// control and their conversions.
func TestManyWindows(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	layouts := [][]int{{0, 0, 1, 1}, {0, 0, 0, 1, 2, 3, 3, 3, 4, 4}, {0, 1, 2, 3, 0, 1, 2, 3}, {0, 1, 1}}
	algorithms := testenv.Sample(rnd, 2, []string{
		"hierarchical-ordered", "ring", "chain", "pairwise", "halving-doubling", "recursive-doubling", "double-tree", "binomial",
	})
	algorithms = append(algorithms, "hierarchical", "hierarchical-pairwise", "hierarchical-flat") // in every run

	for _, algorithm := range algorithms {
		for _, hostOf := range testenv.Sample(rnd, 1, layouts) {
			if algorithm == "hierarchical-ordered" { // needs consecutive ranks on each host
				hostOf = slices.Sorted(slices.Values(hostOf))
			}
			c := tinySubChunkConfig(rnd, algorithm)
			cases := manyWindowCases(rnd, algorithm, len(hostOf))
			t.Run(fmt.Sprint(algorithm, hostOf), func(t *testing.T) { runCases(t, hostConfigs(hostOf, c), cases) })
		}
	}
}

func tinySubChunkConfig(rnd *rand.Rand, algorithm string) allreduce.Config {
	const subChunk = 256
	c := allreduce.Config{Tuning: allreduce.Tuning{
		Algorithm: algorithm,
		SubChunk:  subChunk,
		Depth:     pick(rnd, 1, 2, 3),
		Conns:     pick(rnd, 1, 2),
	}}
	if oneIn(rnd, 2) {
		c.Drivers = []transport.Driver{withPinning(tcpDriver())}
		c.Tuning.RegisterThreshold = pick(rnd, 0, subChunk) // copy the buffers (the default), or register them
	}
	return c
}

// manyWindowCases returns large and tiny cases for the reductions that the algorithm implements. For
// a hierarchical one, it includes the collectives that only move data.
func manyWindowCases(rnd *rand.Rand, algorithm string, ranks int) []matrixCase {
	var cases []matrixCase
	for _, collective := range schedule.Collectives() {
		implemented := slices.Contains(schedule.Names(collective), algorithm)
		wanted := collective.Reduces() || strings.HasPrefix(algorithm, "hierarchical")
		if implemented && wanted {
			cases = append(cases, conversionCases(rnd, collective, ranks, costlyIterations(2500, 8000))...)
			cases = append(cases, conversionCases(rnd, collective, ranks, 3)...)
		}
	}
	return cases
}

// TestConversionInSharedMemory runs reductions that span several windows or segments.
func TestConversionInSharedMemory(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	var cases []matrixCase
	for _, collective := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce} {
		cases = append(cases, conversionCases(rnd, collective, 2, 100_000)...)
	}
	prescaled := slices.DeleteFunc(cases, func(m matrixCase) bool { return !m.prescaled })
	runCases(t, shmHostConfigs([]int{0, 0}, allreduce.Config{}), prescaled)

	if !testenv.Exhaustive() || testenv.Race {
		return
	}
	large := conversionCases(rnd, schedule.AllReduce, 3, 2<<20)
	averages := slices.DeleteFunc(large, func(m matrixCase) bool { return m.op != reduce.Avg })
	c := withAlgorithm(allreduce.Config{}, "hierarchical")
	runCases(t, shmHostConfigs([]int{0, 0, 1}, c), averages)
}

// TestLargeElementsOnLargeHost reduces elements of 16 KiB on a large host.
func TestLargeElementsOnLargeHost(t *testing.T) {
	testenv.Long(t)
	const ranks = 17
	type large [2 << 10]int64 // only the first word is used
	add := reduce.Func("add", true, func(in, inout []large) {
		for i := range inout {
			inout[i][0] += in[i][0]
		}
	})

	counts := make([]int, ranks)
	for rank := range counts {
		counts[rank] = 4 * rank
	}
	src := make([]large, total(counts)) // 8.5 MiB, shared by all ranks
	for i := range src {
		src[i][0] = int64(i)
	}

	requireNoErrors(t, runOnHosts(t, []int{ranks}, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		block := make([]large, counts[g.Rank()])
		if err := g.Do(ctx, allreduce.ReduceScatterVRequest(block, src, counts, add)); err != nil {
			return err
		}
		all := make([]large, len(src))
		if err := allreduce.AllReduceTo(ctx, g, all, src, add); err != nil {
			return err
		}

		for i := range all {
			assert.EqualValues(t, ranks*i, all[i][0])
		}
		assert.True(t, slices.Equal(block, blockOf(all, counts, g.Rank())))
		return nil
	}))
}

// TestResultsTravelAsHalfTypes counts the bytes of a ring. Each rank sends ranks-1 chunks of partial
// sums, with 4 bytes per element, and as many chunks of results, with 2.
func TestResultsTravelAsHalfTypes(t *testing.T) {
	const ranks, chunk = 3, 1000
	var collector observe.StatsCollector
	c := allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "ring"}, Observer: &collector}
	requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
		collector.Take(g.Name(), g.Rank()) // resets the counters
		err := allreduce.AllReduce(ctx, g, make([]reduce.BFloat16, ranks*chunk), reduce.Sum)
		assert.EqualValues(t, (ranks-1)*chunk*(4+2), sentBytes(&collector, g))
		return err
	}))
}

// TestNewFactorDoesNotReplan checks that each call uses its own factor without allocating a plan.
func TestNewFactorDoesNotReplan(t *testing.T) { synctest.Test(t, checkNewFactor) }

func checkNewFactor(t *testing.T) {
	g := joinSingle(t, inprocDriver())
	defer g.Close()
	synctest.Wait() // the background tasks allocate as they start

	for _, n := range []int{10, 100_000} {
		src := slices.Repeat([]float32{1}, n)
		dst := make([]float32, n)
		var factor float32

		// With one rank and an input of 1, the result is the factor. The checks must not allocate.
		allocsPerCall := func(increment float32) float64 {
			return testing.AllocsPerRun(50, func() {
				factor += increment
				op := reduce.Sum.Prescale(float64(factor))
				if err := allreduce.AllReduceTo(t.Context(), g, dst, src, op); err != nil {
					t.Error(err)
				}
				if dst[0] != factor || dst[n-1] != factor {
					t.Errorf("got %v and %v, want %v", dst[0], dst[n-1], factor)
				}
			})
		}

		withNewFactors := allocsPerCall(1)
		withSameFactor := allocsPerCall(0)
		assert.LessOrEqual(t, withNewFactors, withSameFactor)
	}
}

// BenchmarkPrescale compares a plain sum with one whose factor changes in every call.
func BenchmarkPrescale(b *testing.B) {
	for _, bytes := range []int{1 << 10, 64 << 10, 4 << 20} {
		for _, memory := range []string{"ordinary", "shared"} {
			for _, sum := range []string{"plain", "prescaled"} {
				b.Run(fmt.Sprintf("%d/%s/%s", bytes, memory, sum), func(b *testing.B) {
					requireNoErrors(b, runGroup(b, 2, using(shmDriver()), func(ctx context.Context, g *allreduce.Group) error {
						return measurePrescale(ctx, b, g, bytes/4, memory == "shared", sum == "prescaled")
					}))
				})
			}
		}
	}
}

func measurePrescale(ctx context.Context, b *testing.B, g *allreduce.Group, n int, shared, prescaled bool) error {
	x := make([]float32, n)
	if shared {
		allocated, err := allreduce.Alloc[float32](g, n)
		if err != nil {
			return err
		}
		defer allreduce.Free(g, allocated)
		x = allocated
	}

	const warmUps = 5
	for i := -warmUps; i < b.N; i++ {
		if i == 0 && g.Rank() == 0 {
			b.ResetTimer()
		}
		op := reduce.Sum
		if prescaled {
			op = op.Prescale(float64(i))
		}
		if err := allreduce.AllReduce(ctx, g, x, op); err != nil {
			return err
		}
	}

	if g.Rank() == 0 {
		b.StopTimer()
	}
	return nil
}
