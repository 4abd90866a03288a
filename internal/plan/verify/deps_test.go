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
	plans := []schedule.Plan{randomPlan(testenv.Rand(t))}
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

// randomPlan returns sends, receives and finishes on random ranges. They have no peers and compute
// nothing, which does not matter to Deps.
func randomPlan(rng *rand.Rand) schedule.Plan {
	const (
		ranks        = 50
		stepsPerRank = 40
		chunks       = 8
	)
	ops := []schedule.Op{schedule.Send, schedule.Recv, schedule.RecvReduce, schedule.Finish}

	p := schedule.Plan{Chunks: chunks, Steps: make([][]schedule.Step, ranks)}
	for r := range ranks {
		for range stepsPerRank {
			lo := rng.IntN(chunks)
			op := ops[rng.IntN(len(ops))]
			hi := lo + 1 + rng.IntN(chunks-lo)
			p.Steps[r] = append(p.Steps[r], schedule.Step{Op: op, Peer: -1, Lo: lo, Hi: hi})
		}
	}
	return p
}

// naiveDeps scans backward from step i to the last writer of each chunk. Every operation but Send
// writes.
func naiveDeps(steps []schedule.Step, i int) []int32 {
	writes := func(s schedule.Step) bool { return s.Op != schedule.Send }

	var deps []int32
	for c := steps[i].Lo; c < steps[i].Hi; c++ {
		for j, earlier := range slices.Backward(steps[:i]) {
			if c < earlier.Lo || c >= earlier.Hi {
				continue
			}
			if writes(earlier) || writes(steps[i]) {
				deps = append(deps, int32(j))
			}
			if writes(earlier) {
				break
			}
		}
	}
	slices.Sort(deps)
	return slices.Compact(deps)
}

// TestDepsDoNotAlias checks that appending to one list does not overwrite the next.
func TestDepsDoNotAlias(t *testing.T) {
	p := plantest.PlanOf(schedule.AllReduce, "ring", 4)
	deps := verify.Deps(p, 0)
	want := verify.Deps(p, 0)

	// If the lists shared spare capacity, the append to one would show in the check of the next.
	for i := range deps {
		_ = append(deps[i], 99)
		if i > 0 && !slices.Equal(deps[i], want[i]) {
			t.Fatalf("the list of step %d changed", i)
		}
	}
}
