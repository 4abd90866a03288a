package testenv

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

const seedEnv = "RINGO_TEST_SEED"

// Rand returns a randomly seeded generator and logs the seed. RINGO_TEST_SEED overrides the seed.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	seed := rand.Uint64()
	if text := os.Getenv(seedEnv); text != "" {
		fixed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatalf("%s: %v", seedEnv, err)
		}
		seed = fixed
	}

	t.Logf("to reproduce, set %s=%d", seedEnv, seed)
	return rand.New(rand.NewPCG(seed, 0))
}
