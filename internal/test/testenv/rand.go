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
	if s := os.Getenv(seedEnv); s != "" {
		var err error
		if seed, err = strconv.ParseUint(s, 10, 64); err != nil {
			t.Fatalf("%s: %v", seedEnv, err)
		}
	}
	t.Logf("to reproduce, set %s=%d", seedEnv, seed)
	return rand.New(rand.NewPCG(seed, 0))
}
