package schedule_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// otherPlans lists the algorithms that are not in basicPlans.
var otherPlans = withNamed(map[string]func(n int) schedule.Plan{
	"flat":                   builder(schedule.AllReduce, "flat"),
	"flat-reducescatter":     builder(schedule.ReduceScatter, "flat"),
	"flat-allgather":         builder(schedule.AllGather, "flat"),
	"flat-broadcast":         func(n int) schedule.Plan { return rootedPlan(schedule.Broadcast, "flat", n, n-1) },
	"pairwise":               builder(schedule.AllReduce, "pairwise"),
	"pairwise-reducescatter": builder(schedule.ReduceScatter, "pairwise"),
	"pairwise-allgather":     builder(schedule.AllGather, "pairwise"),
	"bruck-allgather":        builder(schedule.AllGather, "bruck"),
	"recursive-doubling":     builder(schedule.AllReduce, "recursive-doubling"),
	"halving-doubling":       builder(schedule.AllReduce, "halving-doubling"),
	"direct":                 builder(schedule.AllReduce, "direct"),
	"direct-pull":            builder(schedule.AllReduce, "direct-pull"),
	"direct-reducescatter":   builder(schedule.ReduceScatter, "direct"),
	"direct-allgather":       builder(schedule.AllGather, "direct"),
	"direct-broadcast":       func(n int) schedule.Plan { return rootedPlan(schedule.Broadcast, "direct", n, n/2) },
	"binomial":               func(n int) schedule.Plan { return rootedPlan(schedule.Broadcast, "binomial", n, n/3) },
	"scatter-allgather":      func(n int) schedule.Plan { return rootedPlan(schedule.Broadcast, "scatter-allgather", n, n/2) },
	"hierarchical":           func(n int) schedule.Plan { return must(hostPlan("hierarchical", hostsOf(n, 2, 3, 1))) },
	"hierarchical-interleaved": func(n int) schedule.Plan {
		hosts := make([][]int, min(n, 3))
		for r := range n {
			hosts[r%len(hosts)] = append(hosts[r%len(hosts)], r)
		}
		return must(hostPlan("hierarchical", hosts))
	},
	"hierarchical-one":      func(n int) schedule.Plan { return must(hostPlan("hierarchical", hostsOf(n, n))) },
	"hierarchical-ordered":  func(n int) schedule.Plan { return must(hostPlan("hierarchical-ordered", hostsOf(n, 1, 3, 2))) },
	"hierarchical-two":      func(n int) schedule.Plan { return must(hostPlan("hierarchical-ordered", hostsOf(n, (n+1)/2))) },
	"double-tree":           builder(schedule.AllReduce, "double-tree"),
	"double-tree-broadcast": func(n int) schedule.Plan { return rootedPlan(schedule.Broadcast, "double-tree", n, n/2) },
})

func withNamed(all map[string]func(n int) schedule.Plan) map[string]func(n int) schedule.Plan {
	for _, c := range schedule.Collectives()[schedule.Broadcast:] {
		for _, name := range schedule.Names(c) {
			all[c.String()+" "+name] = func(n int) schedule.Plan { return rootedPlan(c, name, n, n/2) }
		}
	}
	return all
}

// TestOtherPlansAreCorrect checks that every plan passes Check and gives the same result in random
// interleavings.
func TestOtherPlansAreCorrect(t *testing.T) {
	rng := testenv.Rand(t)
	for name, build := range otherPlans {
		for n := 1; n <= 20; n++ {
			p := build(n)
			require.NoError(t, verify.Check(p), "%s of %d", name, n)
			if n > 7 {
				continue
			}
			want := ""
			for range 10 {
				got, err := newInterleaver(p).run(rng)
				if err != nil || want != "" && got != want {
					t.Fatalf("%s with %d ranks: got %s, %v; an earlier interleaving gave %s", name, n, got, err, want)
				}
				want = got
			}
		}
	}
	for _, name := range []string{"direct", "direct-pull", "pairwise", "halving-doubling"} {
		assert.NoError(t, verify.Check(planOf(schedule.AllReduce, name, 64)))
	}
}

// TestLeftToRight checks which plans reduce in the order of a sequential loop.
func TestLeftToRight(t *testing.T) {
	always := "reduce flat,reduce pairwise,reduce chain,reduce direct,reduce direct-pull," +
		"scan flat,scan chain,flat,flat-reducescatter,pairwise,pairwise-reducescatter," +
		"direct,direct-pull,direct-reducescatter,hierarchical-ordered,hierarchical-two"
	never := "recursive-doubling halving-doubling" // with 4 or more ranks
	for name, build := range otherPlans {
		for n := 1; n <= 9; n++ {
			p := build(n)
			got := verify.LeftToRight(p)
			switch {
			case strings.Contains(","+always+",", ","+name+","):
				if !got || p.Collective != schedule.AllReduce && !verify.RankOrdered(p) {
					t.Errorf("%s with %d ranks is not in rank order", name, n)
				}
			case n <= 2 && !got:
				t.Errorf("%s with %d ranks: LeftToRight = false, want true", name, n)
			case strings.Contains(never, name) && n > 3 && got:
				t.Errorf("%s with %d ranks: LeftToRight = true, want false", name, n)
			}
		}
	}
	for n := 1; n <= 9; n++ {
		if !verify.LeftToRight(planOf(schedule.AllReduce, "chain", n)) || verify.LeftToRight(planOf(schedule.AllReduce, "ring", n)) != (n <= 2) {
			t.Errorf("wrong LeftToRight for chain or ring with %d ranks", n)
		}
		for _, name := range []string{"recursive-doubling", "halving-doubling", "flat", "direct", "pairwise"} {
			assert.True(t, verify.RankOrdered(planOf(schedule.AllReduce, name, n)), "%s with %d ranks", name, n)
		}
	}
}

// TestBadInterleavingsAreRaces checks that Check rejects every mutant for which some interleaving
// fails, deadlocks or gives a different result.
func TestBadInterleavingsAreRaces(t *testing.T) {
	for name, build := range otherPlans {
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
						got, err := newInterleaver(m).run(rng)
						if err == errStuck && strings.Contains(m.String(), "send") {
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
		p := planOf(schedule.AllReduce, "direct", 2)
		edit(&p)
		assert.ErrorContains(t, verify.Check(p), want)
	}
}

func TestHostsAreChecked(t *testing.T) {
	for _, hosts := range [][][]int{nil, {{0, 1}, {3}}, {{1, 0}}, {{0}, {}}, {{0, 1}, {1, 2}}} {
		_, err := hostPlan("hierarchical", hosts)
		assert.Error(t, err, "invalid hosts %v", hosts)
	}
	_, err := hostPlan("hierarchical-ordered", [][]int{{0, 2}, {1, 3}})
	assert.Error(t, err, "interleaved hosts cannot reduce in rank order")
}
