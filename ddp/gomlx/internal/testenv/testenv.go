// Package testenv reads the same variables as the root module's internal/test/testenv, which the tests of
// this module's packages may not import; see docs/DEPENDENCIES.md.
package testenv

import (
	"cmp"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// Long skips t in -short mode.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("skipping slow test in -short mode")
	}
}

// Exhaustive reports whether costly tests run all their cases.
func Exhaustive() bool {
	return os.Getenv("RINGO_TEST_EXHAUSTIVE") == "1" && !testing.Short()
}

// Required reports whether RINGO_TEST_REQUIRE lists capability by name.
func Required(capability string) bool {
	list := strings.ReplaceAll(os.Getenv("RINGO_TEST_REQUIRE"), " ", "")
	return slices.Contains(strings.Split(list, ","), capability)
}

// Rand returns a generator that is determined by the name of t and by RINGO_TEST_SEED, which defaults to 1.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("RINGO_TEST_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("RINGO_TEST_SEED: %v", err)
	}
	t.Logf("to reproduce, set RINGO_TEST_SEED=%d", seed)

	stream := crc32.ChecksumIEEE([]byte(t.Name()))
	return rand.New(rand.NewPCG(seed, uint64(stream)))
}
