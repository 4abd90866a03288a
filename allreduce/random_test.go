package allreduce_test

// Many tests have more cases than -short has time for, and run a random sample of them there. Those whose
// cases take many seconds in total run all of them only in the weekly workflow; see testenv.Exhaustive.
// testenv.Rand logs the seed that repeats a run.

import (
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// sample returns all values or, in -short mode, n random ones.
func sample[T any](rnd *rand.Rand, n int, values []T) []T {
	if !testing.Short() {
		return values
	}
	return testenv.Choose(rnd, n, values)
}

// sampleMap is sample for the entries of a map.
func sampleMap[V any](rnd *rand.Rand, n int, m map[string]V) iter.Seq2[string, V] {
	keys := slices.Sorted(maps.Keys(m))
	chosen := map[string]V{}
	for _, key := range sample(rnd, n, keys) {
		chosen[key] = m[key]
	}
	return sorted(chosen)
}

// sorted iterates over m in key order, so that a seed reproduces the random choices made in the loop.
func sorted[V any](m map[string]V) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		for _, key := range slices.Sorted(maps.Keys(m)) {
			if !yield(key, m[key]) {
				return
			}
		}
	}
}

// iterations returns short in -short mode, and long otherwise.
func iterations(short, long int) int {
	if testing.Short() {
		return short
	}
	return long
}

// costlyIterations returns all in an exhaustive run, and few otherwise.
func costlyIterations(few, all int) int {
	if testenv.Exhaustive() {
		return all
	}
	return few
}

// sampleLaunchers returns all launchers or, in -short mode, a random one and that for RDMA.
func sampleLaunchers(t *testing.T, all map[string]launcher) iter.Seq2[string, launcher] {
	portable := maps.Clone(all)
	delete(portable, "verbs")

	chosen := maps.Collect(sampleMap(testenv.Rand(t), 1, portable))
	if launch, ok := all["verbs"]; ok {
		chosen["verbs"] = launch
	}
	return sorted(chosen)
}

// pick returns one of the values at random. Repeating a value makes it more likely.
func pick[T any](rnd *rand.Rand, values ...T) T { return values[rnd.IntN(len(values))] }

// oneIn returns true with a probability of 1/n.
func oneIn(rnd *rand.Rand, n int) bool { return rnd.IntN(n) == 0 }

func shuffle[T any](rnd *rand.Rand, x []T) {
	rnd.Shuffle(len(x), func(i, j int) { x[i], x[j] = x[j], x[i] })
}

// generate returns the results of n calls of next.
func generate[T any](n int, next func() T) []T {
	x := make([]T, n)
	for i := range x {
		x[i] = next()
	}
	return x
}

// rankRand returns a generator for one rank. Ranks run concurrently, so they cannot share one.
func rankRand(seed uint64, rank int) *rand.Rand { return rand.New(rand.NewPCG(seed, uint64(rank))) }
