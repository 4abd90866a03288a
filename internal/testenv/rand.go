package testenv

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// seedEnv has the seed of random tests in the environment.
const seedEnv = "RINGO_TEST_SEED"

// Rand returns random numbers whose seed t logs. RINGO_TEST_SEED=SEED gives the same ones again.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	seed := rand.Uint64()
	if s := os.Getenv(seedEnv); s != "" {
		var err error
		if seed, err = strconv.ParseUint(s, 10, 64); err != nil {
			t.Fatalf("%s: %v", seedEnv, err)
		}
	}
	t.Logf("%s=%d repeats these random numbers", seedEnv, seed)
	return rand.New(rand.NewPCG(seed, 0))
}
