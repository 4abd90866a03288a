package verify_test

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

// FuzzCheck checks that every plan that parses prints as the same text, that the verifier does not
// panic on it, and that the verifier agrees with the reference interpreter.
func FuzzCheck(f *testing.F) {
	golden, err := filepath.Glob("../schedule/testdata/*-*.txt")
	require.NoError(f, err)
	require.NotEmpty(f, golden)
	for _, file := range golden {
		text, err := os.ReadFile(file)
		require.NoError(f, err)
		f.Add(text)
	}
	f.Add([]byte("ringo schedule 1\nallgather x ranks 1 chunks 1\nrank 0\n"))
	f.Add([]byte("ringo schedule 1\nscan x ranks 1 chunks 1\nrank 0\n"))
	f.Add([]byte("ringo schedule 1\nallreduce x ranks 2 chunks 9\nrank 0\n  send 0:9 to 1\nrank 1\n  recv 0:9 from 0\n"))

	f.Fuzz(func(t *testing.T, text []byte) {
		p, err := plantest.ParsePlan(text)
		if err != nil {
			return
		}
		require.Equal(t, string(text), p.String())

		steps := len(slices.Concat(p.Steps...))
		if p.Ranks > 64 || p.Chunks > 64 || steps > 1000 {
			return
		}
		_ = verify.Check(p)
		_ = verify.RankOrdered(p)
		_ = verify.LeftToRight(p)

		// The reference's strings can double with every step.
		if p.Ranks <= 8 && steps <= 40 && referenceSupports(p) {
			compareWithReference(t, p, rand.New(rand.NewPCG(10, 11)))
		}
	})
}

// referenceSupports reports whether the reference interpreter can run p. It has no accumulators,
// and knows the results of only three collectives.
func referenceSupports(p schedule.Plan) bool {
	for _, s := range slices.Concat(p.Steps...) {
		if !isBasic(s.Op) {
			return false
		}
	}
	return p.Collective == schedule.AllReduce || p.Collective == schedule.ReduceScatter || p.Collective == schedule.AllGather
}
