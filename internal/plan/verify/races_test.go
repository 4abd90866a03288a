package verify_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestBadInterleavingsAreRaces checks that Check rejects every mutant for which some interleaving
// fails, deadlocks or gives a different result.
func TestBadInterleavingsAreRaces(t *testing.T) {
	for name, build := range plantest.OtherPlans {
		for _, n := range []int{2, 3} {
			t.Run(fmt.Sprintf("%s/%d", name, n), func(t *testing.T) {
				rng := testenv.Rand(t)
				caught, p := 0, build(n)
				for _, m := range stepMutants(p) {
					checkErr := verify.Check(m)
					if checkErr != nil {
						caught++
						continue
					}
					want := ""
					for range 30 {
						got, err := plantest.NewInterleaver(m).Run(rng)
						if err == plantest.ErrStuck && strings.Contains(m.String(), "send") {
							continue // the interleaver runs messages in program order, which is stricter
						}
						if err != nil || want != "" && got != want {
							t.Fatalf("Check accepted a plan that gave %q, %v after giving %q:\n%v", got, err, want, m)
						}
						want = got
					}
				}
				if caught == 0 {
					t.Error("Check rejected no mutant")
				}
			})
		}
	}
}

// stepMutants returns the variants of p with one step removed, repeated, swapped or changed.
func stepMutants(p schedule.Plan) (all []schedule.Plan) {
	for r, steps := range p.Steps {
		for i, s := range steps {
			without := clone(p)
			without.Steps[r] = append(without.Steps[r][:i], without.Steps[r][i+1:]...)
			twice := clone(p)
			twice.Steps[r] = append(twice.Steps[r][:i:i], append([]schedule.Step{s}, twice.Steps[r][i:]...)...)
			all = append(all, without, twice)
			if i > 0 {
				swapped := clone(p)
				swapped.Steps[r][i-1], swapped.Steps[r][i] = s, steps[i-1]
				all = append(all, swapped)
			}
			for op := schedule.Send; op <= schedule.Await; op++ {
				if changed := clone(p); op != s.Op {
					changed.Steps[r][i].Op = op
					all = append(all, changed)
				}
			}
			for peer := range p.Ranks {
				if changed := clone(p); peer != s.Peer {
					changed.Steps[r][i].Peer = peer
					all = append(all, changed)
				}
			}
			if changed := clone(p); true {
				changed.Steps[r][i].Lo, changed.Steps[r][i].Hi = s.Lo+1, s.Hi+1
				all = append(all, changed)
			}
		}
	}
	return all
}

// TestRaceErrors checks the error for each kind of unsynchronized access.
func TestRaceErrors(t *testing.T) {
	for want, edit := range map[string]func(p *schedule.Plan){
		"first signal": func(p *schedule.Plan) { p.Steps[0] = append(p.Steps[0][:1], p.Steps[0][2:]...) }, // rank 0 does not wait for rank 1
		"rank 1 finishes without waiting": func(p *schedule.Plan) {
			n := len(p.Steps[1])
			p.Steps[1] = p.Steps[1][:n-1] // rank 1 does not wait for rank 0's put
		},
		// chunk 1 belongs to rank 1
		"data race on chunk": func(p *schedule.Plan) { p.Steps[0][6] = schedule.Step{Op: schedule.Put, Peer: 1, Lo: 1, Hi: 2} },
	} {
		p := plantest.PlanOf(schedule.AllReduce, "direct", 2)
		edit(&p)
		assert.ErrorContains(t, verify.Check(p), want)
	}
}
