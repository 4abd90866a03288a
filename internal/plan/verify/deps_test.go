package verify_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestDeps compares Deps with a naive implementation, on real plans and on random steps.
func TestDeps(t *testing.T) {
	plans := []schedule.Plan{{Chunks: 8, Steps: randomSteps(testenv.Rand(t), 50, 40, 8)}}
	for _, build := range plantest.BasicPlans {
		plans = append(plans, build(1), build(2), build(7))
	}
	for _, p := range plans {
		for r, steps := range p.Steps {
			deps := verify.Deps(p, r)
			require.Len(t, deps, len(steps))
			for i := range steps {
				if want := naiveDeps(steps, i); !slices.Equal(deps[i], want) {
					t.Fatalf("step %d of %v depends on %v, want %v", i, steps, deps[i], want)
				}
			}
		}
	}
}

func randomSteps(rng *rand.Rand, ranks, n, chunks int) [][]schedule.Step {
	all := make([][]schedule.Step, ranks)
	for r := range all {
		for range n {
			lo := rng.IntN(chunks)
			all[r] = append(all[r], schedule.Step{Op: schedule.Op(1 + rng.IntN(4)), Peer: -1, Lo: lo, Hi: lo + 1 + rng.IntN(chunks-lo)})
		}
	}
	return all
}

// naiveDeps scans backward from step i to the last writer of each chunk.
func naiveDeps(steps []schedule.Step, i int) (deps []int32) {
	for c := steps[i].Lo; c < steps[i].Hi; c++ {
		for j := i - 1; j >= 0; j-- {
			touches := steps[j].Lo <= c && c < steps[j].Hi
			writes := steps[j].Op != schedule.Send
			if touches && (writes || steps[i].Op != schedule.Send) && !slices.Contains(deps, int32(j)) {
				deps = append(deps, int32(j))
			}
			if touches && writes {
				break
			}
		}
	}
	slices.Sort(deps)
	return deps
}

// TestDepsDoNotAlias checks that appending to one list does not overwrite the next.
func TestDepsDoNotAlias(t *testing.T) {
	p := plantest.PlanOf(schedule.AllReduce, "ring", 4)
	deps, want := verify.Deps(p, 0), verify.Deps(p, 0)
	for i := range deps {
		_ = append(deps[i], 99)
		if i > 0 && !slices.Equal(deps[i], want[i]) {
			t.Fatalf("the list of step %d changed", i)
		}
	}
}
