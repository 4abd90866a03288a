package verify_test

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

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
	f.Add([]byte("ringo schedule 1\nallreduce x ranks 2 chunks 9\nrank 0\n  send 0:9 to 1\nrank 1\n  recv 0:9 from 0\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		p, err := plantest.ParsePlan(text)
		if err != nil {
			return
		}
		require.Equal(t, string(text), p.String())
		steps := 0
		for _, s := range p.Steps {
			steps += len(s)
		}
		if p.Ranks > 64 || p.Chunks > 64 || steps > 1000 {
			return
		}
		_, _, _ = verify.Check(p), verify.RankOrdered(p), verify.LeftToRight(p)
		if p.Ranks > 8 || steps > 40 { // the reference's strings can double with every step
			return
		}
		if !referenceSupports(p) {
			return
		}
		new(tally).compare(t, p, rand.New(rand.NewPCG(10, 11)))
	})
}

// referenceSupports reports whether the reference interpreter can run p. It has no accumulators,
// shared memory or root.
func referenceSupports(p schedule.Plan) bool {
	for _, steps := range p.Steps {
		for _, s := range steps {
			switch s.Op {
			case schedule.Send, schedule.Recv, schedule.RecvReduce, schedule.Finish:
			default:
				return false
			}
		}
	}
	return p.Collective != schedule.Broadcast
}
