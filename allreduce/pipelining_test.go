package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// conversionCases returns cases with and without widening, prescaling and per-rank counts. Their
// results do not depend on the reduction order.
func conversionCases(rnd *rand.Rand, c schedule.Collective, ranks, count int) (all []matrixCase) {
	for _, m := range []matrixCase{
		{typ: reduce.Float32, op: reduce.Sum},
		{typ: reduce.BF16, op: reduce.Sum},
		{typ: reduce.Int8, op: reduce.Avg},
		{typ: reduce.Float32, op: reduce.Avg, prescaled: true},
		{typ: reduce.F16, op: reduce.Sum, prescaled: true},
	} {
		m.collective, m.exact, m.root, m.seed, m.count = c, true, rnd.IntN(ranks), rnd.Uint64(), count+rnd.IntN(count)
		m.count = m.count * 4 / m.op.Accumulator(m.typ).Size()
		if c.HasBlocks() {
			if m.count /= ranks; rnd.IntN(2) == 0 {
				m.sendCounts = [][]int{make([]int, ranks)}
				for rank := range ranks {
					m.sendCounts[0][rank] = rnd.IntN(4) * m.count / 2
				}
			}
		}
		all = append(all, m)
	}
	return all
}

func runCases(t *testing.T, configs []allreduce.Config, cases []matrixCase) {
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		for _, m := range cases {
			if err := m.run(ctx, g, rand.New(rand.NewPCG(^m.seed, uint64(g.Rank())))); err != nil {
				return err
			}
		}
		return g.Barrier(ctx)
	}))
}

// TestManyWindows runs the pipelined algorithms with tiny sub-chunks, which exercises their flow
// control and their conversions.
func TestManyWindows(t *testing.T) {
	rnd := testenv.Rand(t)
	layouts := [][]int{{0, 0, 1, 1}, {0, 0, 0, 1, 2, 3, 3, 3, 4, 4}, {0, 1, 2, 3, 0, 1, 2, 3}, {0, 1, 1}}
	others := sample(rnd, 2, "hierarchical-ordered", "ring", "chain", "pairwise", "halving-doubling",
		"recursive-doubling", "double-tree", "binomial")
	for _, algorithm := range append(others, "hierarchical") {
		for _, hostOf := range sample(rnd, 1, layouts...) {
			if algorithm == "hierarchical-ordered" {
				hostOf = slices.Sorted(slices.Values(hostOf))
			}
			c := allreduce.Config{Tuning: allreduce.Tuning{
				Algorithm: algorithm, SubChunk: 256, Depth: 1 + rnd.IntN(3), Conns: 1 + rnd.IntN(2),
			}}
			if rnd.IntN(2) == 0 {
				c.Drivers = []transport.Driver{&pinningDriver{Driver: drivers()["tcp"](), maxRegion: 1 << 30}}
				c.Tuning.RegisterThreshold = rnd.IntN(2) * 256
			}
			var cases []matrixCase
			for _, collective := range schedule.Collectives() {
				if slices.Contains(schedule.Names(collective), algorithm) && (collective.Reduces() || algorithm == "hierarchical") {
					cases = append(cases, conversionCases(rnd, collective, len(hostOf), iterations(2500, 8000))...)
					cases = append(cases, conversionCases(rnd, collective, len(hostOf), 3)...)
				}
			}
			t.Run(fmt.Sprint(algorithm, hostOf), func(t *testing.T) { runCases(t, hostConfigs(hostOf, c), cases) })
		}
	}
}

// TestConversionInSharedMemory runs reductions that span several staging blocks or segments.
func TestConversionInSharedMemory(t *testing.T) {
	rnd := testenv.Rand(t)
	var cases []matrixCase
	for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce} {
		cases = append(cases, conversionCases(rnd, c, 2, 100_000)[3:]...)
	}
	runCases(t, shmHostConfigs([]int{0, 0}, allreduce.Config{}), cases)
	if !testing.Short() && !testenv.Race {
		c := withAlgorithm(allreduce.Config{}, "hierarchical")
		runCases(t, shmHostConfigs([]int{0, 0, 1}, c), conversionCases(rnd, schedule.AllReduce, 3, 2<<20)[2:4])
	}
}

// TestLargeElementsInSegments reduces elements of which a staging block cannot hold one per rank.
func TestLargeElementsInSegments(t *testing.T) {
	testenv.Long(t)
	type large [2 << 10]int64
	add := reduce.Func("add", true, func(in, inout []large) {
		for i := range inout {
			inout[i][0] += in[i][0]
		}
	})
	const ranks = 17
	var counts, starts []int
	total := 0
	for rank := range ranks {
		counts, starts, total = append(counts, 4*rank), append(starts, total), total+4*rank
	}
	src := make([]large, total) // 8.5 MiB
	for i := range src {
		src[i][0] = int64(i)
	}
	requireNoErrors(t, runOnHosts(t, []int{ranks}, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		all, block := make([]large, total), make([]large, counts[g.Rank()])
		scatter := allreduce.ReduceScatterRequest(block, src, add)
		scatter.Counts = counts
		err := errors.Join(g.Do(ctx, scatter), allreduce.AllReduceTo(ctx, g, all, src, add))
		for i := range all {
			assert.EqualValues(t, ranks*i, all[i][0])
		}
		assert.True(t, slices.Equal(block, all[starts[g.Rank()]:][:len(block)]))
		return err
	}))
}

// TestResultsTravelAsHalfTypes counts the bytes of a ring: partial sums have 4 and results 2.
func TestResultsTravelAsHalfTypes(t *testing.T) {
	const ranks, chunk = 3, 1000
	c := allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "ring", CollectStats: true}}
	requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
		g.Stats()
		err := allreduce.AllReduce(ctx, g, make([]reduce.BFloat16, ranks*chunk), reduce.Sum)
		assert.EqualValues(t, (ranks-1)*chunk*(4+2), sentBytes(g))
		return err
	}))
}

// TestNewFactorDoesNotReplan checks that each call uses its own factor without allocating a plan.
func TestNewFactorDoesNotReplan(t *testing.T) {
	g := joinSingle(t, drivers()["inproc"]())
	for _, n := range []int{10, 100_000} {
		src, dst, factor := slices.Repeat([]float32{1}, n), make([]float32, n), float32(0)
		var err error
		allocs := func(step float32) float64 {
			return testing.AllocsPerRun(50, func() {
				factor += step
				err = errors.Join(err, allreduce.AllReduceTo(t.Context(), g, dst, src, reduce.Sum.Prescale(float64(factor))))
				if dst[0] != factor || dst[n-1] != factor {
					t.Errorf("got %v and %v, want %v", dst[0], dst[n-1], factor)
				}
			})
		}
		assert.LessOrEqual(t, allocs(1), allocs(0))
		assert.NoError(t, err)
	}
}

func BenchmarkPrescale(b *testing.B) {
	for _, bytes := range []int{1 << 10, 64 << 10, 4 << 20} {
		for _, name := range []string{"ordinary/plain", "ordinary/prescaled", "shared/plain", "shared/prescaled"} {
			b.Run(fmt.Sprint(bytes, "/", name), func(b *testing.B) {
				errs := runGroup(b, 2, using(drivers()["shm"]()), func(ctx context.Context, g *allreduce.Group) (err error) {
					x := make([]float32, bytes/4)
					if strings.HasPrefix(name, "shared") {
						x, err = allreduce.Alloc[float32](g, len(x))
						defer allreduce.Free(g, x)
					}
					for i := -5; i < b.N && err == nil; i++ {
						if i == 0 && g.Rank() == 0 {
							b.ResetTimer()
						}
						op := reduce.Sum
						if strings.HasSuffix(name, "prescaled") {
							op = op.Prescale(float64(i))
						}
						err = allreduce.AllReduce(ctx, g, x, op)
					}
					if g.Rank() == 0 {
						b.StopTimer()
					}
					return err
				})
				assert.NoError(b, errors.Join(errs...))
			})
		}
	}
}
