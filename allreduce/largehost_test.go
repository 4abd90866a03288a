package allreduce_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// onLargeHost returns a default configuration for a machine with 20 CPUs.
func onLargeHost() allreduce.Config {
	var c allreduce.Config
	testhook.SetOnlineCPUs(&c, 20)
	return c
}

// exactCases returns a case for each collective and count whose result does not depend on the algorithm.
func exactCases(rnd *rand.Rand, ranks int, collectives []schedule.Collective, counts ...int) []matrixCase {
	var cases []matrixCase
	for _, c := range collectives {
		for _, count := range counts {
			m := matrixCase{collective: c, typ: reduce.Float32, count: count, exact: true, root: rnd.IntN(ranks), seed: rnd.Uint64()}
			if c.Reduces() {
				m.op = pick(rnd, reduce.Sum, reduce.Avg)
			}
			if c.HasBlocks() {
				m.count = max(count/ranks, 1)
			}
			cases = append(cases, m)
		}
	}
	return cases
}

// largeCount returns count, or less if time is short. Every rank computes its expected result from all inputs.
func largeCount(count int) int {
	if !testenv.Exhaustive() || testenv.Race {
		return count / 8
	}
	return count
}

// runCasesAndExplain is like runCases, but first checks the algorithms of some requests.
func runCasesAndExplain(t *testing.T, configs []allreduce.Config, cases []matrixCase, want map[string]allreduce.Request) {
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		for algorithm, r := range want {
			choice, err := g.Explain(r)
			if err != nil {
				return err
			}
			assert.Equal(t, algorithm, choice.Algorithm, choice.Reason)
		}
		for _, m := range cases {
			if err := m.run(ctx, g, rankRand(^m.seed, g.Rank())); err != nil {
				return fmt.Errorf("%v: %w", m, err)
			}
		}
		return g.Barrier(ctx)
	}))
}

// TestLargeHost runs the default algorithms with a CPU for each of many ranks.
func TestLargeHost(t *testing.T) {
	testenv.Long(t)
	const ranks = 18
	rnd := testenv.Rand(t)
	collectives := []schedule.Collective{schedule.AllReduce, schedule.Reduce, schedule.Broadcast, schedule.AllGather, schedule.ReduceScatter}
	cases := exactCases(rnd, ranks, collectives, 3, 2000+rnd.IntN(2000), largeCount(80_000))
	for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter} {
		cases = append(cases, conversionCases(rnd, c, ranks, 500)...)
	}

	small := make([]float32, 3)
	want := map[string]allreduce.Request{"direct": allreduce.AllReduceRequest(small, small, reduce.Sum)}
	runCasesAndExplain(t, hostConfigs(make([]int, ranks), onLargeHost()), cases, want)
}

// TestLargeHostAmongOthers runs the small calls of a group in which one host is large.
func TestLargeHostAmongOthers(t *testing.T) {
	testenv.Long(t)
	hostOf := fillHosts([]int{17, 2})
	rnd := testenv.Rand(t)
	cases := exactCases(rnd, len(hostOf), []schedule.Collective{schedule.AllReduce}, 3, 200, 5000)
	cases = append(cases, conversionCases(rnd, schedule.AllReduce, len(hostOf), 3)...)
	runCases(t, hostConfigs(hostOf, onLargeHost()), cases)
}

// TestLogarithmicBlockAlgorithms runs the AllToAll and the ReduceScatter that forward blocks, with and without
// ranks that share memory.
func TestLogarithmicBlockAlgorithms(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	c := withAlgorithm(allreduce.Config{}, "alltoall:bruck,reducescatter:recursive-halving")
	for _, hostOf := range [][]int{{0, 1, 2, 3, 4, 5, 6}, {0, 0, 0, 1, 1, 1, 1, 2}} {
		ranks := len(hostOf)
		cases := exactCases(rnd, ranks, []schedule.Collective{schedule.AllToAll, schedule.ReduceScatter}, 1, 500, 4000)
		cases = append(cases, conversionCases(rnd, schedule.ReduceScatter, ranks, 100)...)
		cases = slices.DeleteFunc(cases, func(m matrixCase) bool { return m.sendCounts != nil })
		runCases(t, hostConfigs(hostOf, c), cases)
	}
}

// TestSmallBlocksOnManyRanks runs the default algorithms on so many ranks that those of a host send each other more
// blocks in a round than shared memory can buffer.
func TestSmallBlocksOnManyRanks(t *testing.T) {
	testenv.Costly(t)
	if testenv.Race {
		t.Skip("too slow with the race detector")
	}

	hostOf := fillHosts(slices.Repeat([]int{4}, 33))
	ranks := len(hostOf)
	cases := exactCases(testenv.Rand(t), ranks, []schedule.Collective{schedule.AllToAll, schedule.ReduceScatter}, ranks)

	x, y := make([]float32, ranks), make([]float32, ranks)
	want := map[string]allreduce.Request{
		"bruck":             allreduce.AllToAllRequest(x, y),
		"recursive-halving": allreduce.ReduceScatterRequest(x[:1], y, reduce.Sum),
	}
	runCasesAndExplain(t, hostConfigs(hostOf, onLargeHost()), cases, want)
}
