package verify_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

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
	if testing.Short() {
		pairs = 50
	}
	for _, n := range []int{1, 2, 3, 4} {
		for _, build := range plantest.BasicPlans {
			p := build(n)
			t.Run(p.Collective.String()+"/"+p.Name+"/"+string(rune('0'+n)), func(t *testing.T) {
				var tally tally
				rng := testenv.Rand(t)
				all := mutants(p)
				for _, m := range all {
					tally.compare(t, m, rng)
				}
				for range pairs {
					if len(all) == 0 {
						break
					}
					if twice := mutants(all[rng.IntN(len(all))]); len(twice) > 0 {
						tally.compare(t, twice[rng.IntN(len(twice))], rng)
					}
				}
				t.Logf("%d incorrect and %d correct mutants", tally.wrong, tally.right)
				if len(all) > 0 && tally.wrong == 0 || n > 2 && tally.right == 0 {
					t.Error("want both correct and incorrect mutants")
				}
			})
		}
	}
}

// tally counts the results of checking mutated plans.
type tally struct{ right, wrong int }

// compare checks Check and RankOrdered against the reference interpreter.
func (ty *tally) compare(t *testing.T, p schedule.Plan, rng *rand.Rand) {
	t.Helper()
	held, refErr := interpret(p, rng)
	err := verify.Check(p)
	assert.Equal(t, refErr == nil, err == nil, "Check returned %v, reference returned %v, for\n%v", err, refErr, p)
	if err != nil {
		ty.wrong++
		return
	}
	ty.right++
	if got, want := verify.RankOrdered(p), inOrder(p, held); got != want {
		t.Errorf("RankOrdered = %v, want %v, for\n%v", got, want, p)
	}
}

// mutants returns every variant of p that changes one step, swaps two steps of a rank, or changes
// both ends of a message consistently.
func mutants(p schedule.Plan) (all []schedule.Plan) {
	edit := func(change func(steps [][]schedule.Step)) {
		q := clone(p)
		change(q.Steps)
		all = append(all, q)
	}
	for r, steps := range p.Steps {
		for i, s := range steps {
			edit(func(st [][]schedule.Step) { st[r] = slices.Delete(st[r], i, i+1) })
			edit(func(st [][]schedule.Step) { st[r] = slices.Insert(st[r], i, s) })
			edit(func(st [][]schedule.Step) { st[r] = append(st[r], s) })
			for _, v := range variants(p, s) {
				edit(func(st [][]schedule.Step) { st[r][i] = v })
			}
			for j := range i {
				edit(func(st [][]schedule.Step) { st[r][i], st[r][j] = st[r][j], st[r][i] })
			}
			if q, j := partner(p, r, i); j >= 0 {
				edit(func(st [][]schedule.Step) {
					st[r], st[q] = slices.Delete(st[r], i, i+1), slices.Delete(st[q], j, j+1)
				})
				edit(func(st [][]schedule.Step) {
					st[r], st[q] = slices.Insert(st[r], i, s), slices.Insert(st[q], j, st[q][j])
				})
				for c := range p.Chunks {
					edit(func(st [][]schedule.Step) { setChunks(&st[r][i], c); setChunks(&st[q][j], c) })
				}
			}
		}
	}
	return all
}

func setChunks(s *schedule.Step, c int) { s.Lo, s.Hi = c, c+1 }

// variants returns s with one field changed.
func variants(p schedule.Plan, s schedule.Step) (all []schedule.Step) {
	for op := schedule.Op(0); op <= schedule.Finish+1; op++ {
		all = append(all, schedule.Step{Op: op, Peer: s.Peer, Lo: s.Lo, Hi: s.Hi}, schedule.Step{Op: op, Peer: -1, Lo: s.Lo, Hi: s.Hi})
	}
	for peer := -1; peer <= p.Ranks; peer++ {
		all = append(all, schedule.Step{Op: s.Op, Peer: peer, Lo: s.Lo, Hi: s.Hi})
	}
	for lo := -1; lo <= p.Chunks; lo++ {
		all = append(all, schedule.Step{Op: s.Op, Peer: s.Peer, Lo: lo, Hi: lo + 1}, schedule.Step{Op: s.Op, Peer: s.Peer, Lo: lo, Hi: s.Hi}, schedule.Step{Op: s.Op, Peer: s.Peer, Lo: s.Lo, Hi: lo + 1})
	}
	return slices.DeleteFunc(all, func(v schedule.Step) bool { return v == s })
}

// partner returns the receive that matches step i of rank r. j is -1 if there is none.
func partner(p schedule.Plan, r, i int) (rank, j int) {
	s := p.Steps[r][i]
	if s.Op != schedule.Send || s.Peer < 0 || s.Peer >= p.Ranks {
		return 0, -1
	}
	before := 0
	for _, e := range p.Steps[r][:i] {
		if e.Op == schedule.Send && e.Peer == s.Peer {
			before++
		}
	}
	for j, e := range p.Steps[s.Peer] {
		if (e.Op == schedule.Recv || e.Op == schedule.RecvReduce) && e.Peer == r {
			if before == 0 {
				return s.Peer, j
			}
			before--
		}
	}
	return 0, -1
}

func clone(p schedule.Plan) schedule.Plan {
	p.Steps = slices.Clone(p.Steps)
	for r := range p.Steps {
		p.Steps[r] = slices.Clone(p.Steps[r])
	}
	return p
}
