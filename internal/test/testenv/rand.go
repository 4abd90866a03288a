package testenv

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
)

const (
	seedEnv     = "RINGO_TEST_SEED"
	defaultSeed = 1
)

// Seed returns the value of RINGO_TEST_SEED, or a fixed default, and logs it.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := uint64(defaultSeed)
	if text := os.Getenv(seedEnv); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatalf("%s: %v", seedEnv, err)
		}
	}

	t.Logf("to reproduce, set %s=%d", seedEnv, seed)
	return seed
}

// randCalls maps each running test to the number of its calls to Rand, as an *atomic.Uint64.
var randCalls sync.Map

// Rand returns a generator that is determined by [Seed], the name of t and the number of earlier calls
// with t. Every call thus gives other numbers, and a test gets the same ones when it runs alone.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	calls, known := randCalls.LoadOrStore(t, new(atomic.Uint64))
	if !known {
		t.Cleanup(func() { randCalls.Delete(t) })
	}
	call := calls.(*atomic.Uint64).Add(1)

	stream := fnv.New64a()
	fmt.Fprintln(stream, t.Name(), call)
	return rand.New(rand.NewPCG(Seed(t), stream.Sum64()))
}
