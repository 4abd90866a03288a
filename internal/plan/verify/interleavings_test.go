package verify_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestBadInterleavingsAreRejected checks that Check rejects every mutant for which some interleaving
// fails, deadlocks or gives a different result.
func TestBadInterleavingsAreRejected(t *testing.T) {
	sizes := []int{2, 3}
	if testing.Short() {
		sizes = []int{2}
	}

	for name, build := range plantest.OtherPlans {
		for _, n := range sizes {
			t.Run(fmt.Sprintf("%s/%d", name, n), func(t *testing.T) {
				rng := testenv.Rand(t)
				rejected := 0
				for _, mutant := range stepMutants(build(n)) {
					if verify.Check(mutant) != nil {
						rejected++
					} else {
						requireInterleavingsAgree(t, mutant, rng)
					}
				}
				assert.Positive(t, rejected, "Check rejected no mutant")
			})
		}
	}
}

// requireInterleavingsAgree runs a plan that Check accepted in 30 random interleavings, which must
// give the same correct result.
func requireInterleavingsAgree(t *testing.T, p schedule.Plan, rng *rand.Rand) {
	t.Helper()
	var results []string
	for range 30 {
		result, err := plantest.NewInterleaver(p).Run(rng)
		if errors.Is(err, plantest.ErrStuck) {
			continue // the interleaver runs messages in program order, which is stricter
		}
		require.NoError(t, err, "Check accepted\n%v", p)
		results = append(results, result)
		require.Equal(t, results[0], result, "Check accepted\n%v", p)
	}
}

// stepMutants returns the variants of p with one step removed, repeated, swapped or changed. Unlike
// mutations, it uses all operations.
func stepMutants(p schedule.Plan) []schedule.Plan {
	var mutants []schedule.Plan
	add := func(m mutation) { mutants = append(mutants, m.apply(p)) }

	for r, steps := range p.Steps {
		for i, s := range steps {
			id := stepID{r, i}
			add(remove(id))
			add(repeat(id))
			if i > 0 {
				add(swap(id, i-1))
			}

			for op := schedule.Send; op <= schedule.Store; op++ {
				if op != s.Op {
					add(replace(id, schedule.Step{Op: op, Peer: s.Peer, Lo: s.Lo, Hi: s.Hi}))
				}
			}
			for peer := range p.Ranks {
				if peer != s.Peer {
					add(replace(id, schedule.Step{Op: s.Op, Peer: peer, Lo: s.Lo, Hi: s.Hi}))
				}
			}
			add(replace(id, schedule.Step{Op: s.Op, Peer: s.Peer, Lo: s.Lo + 1, Hi: s.Hi + 1}))
		}
	}
	return mutants
}
