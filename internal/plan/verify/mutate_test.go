package verify_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestMutants applies every single mutation, and random pairs of mutations, to correct plans. Some
// mutants remain correct, for example when independent steps are swapped. Check must agree with the
// reference interpreter on all of them.
func TestMutants(t *testing.T) {
	pairs := 500
	maxRanks := 4
	if testing.Short() {
		pairs = 50
		maxRanks = 2
	}
	for n := 1; n <= maxRanks; n++ {
		for _, build := range plantest.BasicPlans {
			p := build(n)
			t.Run(fmt.Sprintf("%v/%s/%d", p.Collective, p.Name, n), func(t *testing.T) {
				testMutants(t, p, pairs)
			})
		}
	}
}

func testMutants(t *testing.T, p schedule.Plan, pairs int) {
	singles := mutations(p)
	if len(singles) == 0 {
		require.Equal(t, 1, p.Ranks, "only a lone rank can have no steps")
		return
	}

	rng := testenv.Rand(t)
	var correct, incorrect int
	compare := func(mutant schedule.Plan) {
		if accepted := compareWithReference(t, mutant, rng); accepted {
			correct++
		} else {
			incorrect++
		}
	}

	for _, m := range singles {
		compare(m.apply(p))
	}
	for range pairs {
		mutant := singles[rng.IntN(len(singles))].apply(p)
		if seconds := mutations(mutant); len(seconds) > 0 {
			compare(seconds[rng.IntN(len(seconds))].apply(mutant))
		}
	}

	t.Logf("%d incorrect and %d correct mutants", incorrect, correct)
	assert.Positive(t, incorrect, "want incorrect mutants")
	if p.Ranks > 2 {
		assert.Positive(t, correct, "want correct mutants")
	}
}

// compareWithReference checks Check and RankOrdered against the reference interpreter. It reports
// whether Check accepted p.
func compareWithReference(t *testing.T, p schedule.Plan, rng *rand.Rand) bool {
	t.Helper()
	buffers, refErr := interpret(p, rng)
	err := verify.Check(p)
	accepted := err == nil
	correct := refErr == nil
	assert.Equal(t, correct, accepted, "Check returned %v, reference returned %v, for\n%v", err, refErr, p)
	if !accepted {
		return false
	}

	assert.Equal(t, inOrder(p, buffers), verify.RankOrdered(p), "RankOrdered of\n%v", p)
	return true
}

// A mutation changes the steps of a plan in place.
type mutation func(steps [][]schedule.Step)

// apply returns a changed copy of p.
func (m mutation) apply(p schedule.Plan) schedule.Plan {
	p.Steps = slices.Clone(p.Steps)
	for r := range p.Steps {
		p.Steps[r] = slices.Clone(p.Steps[r])
	}
	m(p.Steps)
	return p
}

// remove deletes the given steps, which must belong to different ranks.
func remove(ids ...stepID) mutation {
	return func(steps [][]schedule.Step) {
		for _, id := range ids {
			steps[id.rank] = slices.Delete(steps[id.rank], id.i, id.i+1)
		}
	}
}

// repeat is like remove, but the steps run twice in a row.
func repeat(ids ...stepID) mutation {
	return func(steps [][]schedule.Step) {
		for _, id := range ids {
			steps[id.rank] = slices.Insert(steps[id.rank], id.i, steps[id.rank][id.i])
		}
	}
}

// repeatAtEnd makes a step also its rank's last.
func repeatAtEnd(id stepID) mutation {
	return func(steps [][]schedule.Step) { steps[id.rank] = append(steps[id.rank], steps[id.rank][id.i]) }
}

// replace puts s in place of a step.
func replace(id stepID, s schedule.Step) mutation {
	return func(steps [][]schedule.Step) { steps[id.rank][id.i] = s }
}

// swap makes a step change places with step j of its rank.
func swap(id stepID, j int) mutation {
	return func(steps [][]schedule.Step) {
		own := steps[id.rank]
		own[id.i], own[j] = own[j], own[id.i]
	}
}

// redirect makes the given steps work on chunk.
func redirect(chunk int, ids ...stepID) mutation {
	return func(steps [][]schedule.Step) {
		for _, id := range ids {
			s := &steps[id.rank][id.i]
			s.Lo, s.Hi = chunk, chunk+1
		}
	}
}

// mutations returns every mutation of p that changes one step, swaps two steps of a rank, or changes
// both ends of a message consistently.
func mutations(p schedule.Plan) []mutation {
	var all []mutation
	for r, steps := range p.Steps {
		for i, s := range steps {
			id := stepID{r, i}
			all = append(all, remove(id), repeat(id), repeatAtEnd(id))
			for _, v := range variants(p, s) {
				all = append(all, replace(id, v))
			}
			for j := range i {
				all = append(all, swap(id, j))
			}

			if recv, ok := matchingReceive(p, id); ok {
				all = append(all, remove(id, recv), repeat(id, recv))
				for c := range p.Chunks {
					all = append(all, redirect(c, id, recv))
				}
			}
		}
	}
	return all
}

// variants returns s with another operation, peer or range, including values just out of bounds.
func variants(p schedule.Plan, s schedule.Step) []schedule.Step {
	var all []schedule.Step
	add := func(op schedule.Op, peer, lo, hi int) {
		if v := (schedule.Step{Op: op, Peer: peer, Lo: lo, Hi: hi}); v != s {
			all = append(all, v)
		}
	}

	for op := schedule.Op(0); op <= schedule.Finish+1; op++ {
		add(op, s.Peer, s.Lo, s.Hi)
		add(op, -1, s.Lo, s.Hi)
	}
	for peer := -1; peer <= p.Ranks; peer++ {
		add(s.Op, peer, s.Lo, s.Hi)
	}
	for c := -1; c <= p.Chunks; c++ {
		add(s.Op, s.Peer, c, c+1)
		add(s.Op, s.Peer, c, s.Hi)
		add(s.Op, s.Peer, s.Lo, c+1)
	}
	return all
}

// matchingReceive returns the receive that matches a step, if the step is a send and has one.
func matchingReceive(p schedule.Plan, id stepID) (stepID, bool) {
	send := p.Steps[id.rank][id.i]
	if send.Op != schedule.Send || send.Peer < 0 || send.Peer >= p.Ranks {
		return stepID{}, false
	}

	earlierSends := 0
	for _, s := range p.Steps[id.rank][:id.i] {
		if s.Op == schedule.Send && s.Peer == send.Peer {
			earlierSends++
		}
	}

	earlierReceives := 0
	for j, s := range p.Steps[send.Peer] {
		if !isReceive(s.Op) || s.Peer != id.rank {
			continue
		}
		if earlierReceives == earlierSends {
			return stepID{send.Peer, j}, true
		}
		earlierReceives++
	}
	return stepID{}, false
}
