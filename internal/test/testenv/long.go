package testenv

import (
	"math/rand/v2"
	"os"
	"testing"
)

// Long skips t in -short mode, which "make test" uses. It is for slow tests that rarely break.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("skipping slow test in -short mode")
	}
}

// Costly skips a test that is too slow for the gate and has no smaller form. The area timed of .ci/full runs it.
func Costly(t testing.TB) {
	t.Helper()
	Long(t)
	if !Timed() {
		t.Skip("costly; set RINGO_TEST_TIMED=1")
	}
}

// Exhaustive reports whether costly tests run all their cases, as they do in the weekly workflow. That needs
// RINGO_TEST_EXHAUSTIVE=1, and no -short.
func Exhaustive() bool {
	return os.Getenv("RINGO_TEST_EXHAUSTIVE") == "1" && !testing.Short()
}

// Sample returns all cases if [Exhaustive], and otherwise n random ones.
func Sample[T any](rnd *rand.Rand, n int, cases []T) []T {
	if Exhaustive() {
		return cases
	}
	return Choose(rnd, n, cases)
}

// Choose returns up to n of the values at random.
func Choose[T any](rnd *rand.Rand, n int, values []T) []T {
	if n >= len(values) {
		return values
	}

	order := rnd.Perm(len(values))
	chosen := make([]T, n)
	for i := range chosen {
		chosen[i] = values[order[i]]
	}
	return chosen
}
