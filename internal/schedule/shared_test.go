package schedule

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func must(p Plan, err error) Plan {
	if err != nil {
		panic(err)
	}
	return p
}

// hostsOf cuts n ranks into hosts of the given sizes, over and over.
func hostsOf(n int, sizes ...int) (hosts [][]int) {
	for r, i := 0, 0; r < n; i++ {
		var host []int
		for range min(sizes[i%len(sizes)], n-r) {
			host = append(host, r)
			r++
		}
		hosts = append(hosts, host)
	}
	return hosts
}

// otherPlans are the constructors that use accumulators, shared memory or a root, and all plans of the collectives beside the first four.
var otherPlans = withNamed(map[string]func(n int) Plan{
	"flat": Flat, "flat-reducescatter": FlatReduceScatter, "flat-allgather": FlatAllGather,
	"flat-broadcast": func(n int) Plan { return FlatBroadcast(n, n-1) },
	"pairwise":       Exchange, "pairwise-reducescatter": ExchangeReduceScatter, "pairwise-allgather": ExchangeAllGather,
	"bruck-allgather":    BruckAllGather,
	"recursive-doubling": Doubling, "halving-doubling": Halving, "direct": Direct, "direct-pull": DirectPull,
	"direct-reducescatter": DirectReduceScatter, "direct-allgather": DirectAllGather,
	"direct-broadcast":  func(n int) Plan { return DirectBroadcast(n, n/2) },
	"binomial":          func(n int) Plan { return BinomialBroadcast(n, n/3) },
	"scatter-allgather": func(n int) Plan { return ScatterBroadcast(n, n/2) },
	"hierarchical":      func(n int) Plan { return must(Hierarchical(hostsOf(n, 2, 3, 1))) },
	"hierarchical-interleaved": func(n int) Plan {
		hosts := make([][]int, min(n, 3))
		for r := range n {
			hosts[r%len(hosts)] = append(hosts[r%len(hosts)], r)
		}
		return must(Hierarchical(hosts))
	},
	"hierarchical-pull":         func(n int) Plan { return must(HierarchicalPull(hostsOf(n, 2, 3, 1))) },
	"hierarchical-ordered-pull": func(n int) Plan { return must(HierarchicalOrderedPull(hostsOf(n, 1, 3, 2))) },
	"hierarchical-one":          func(n int) Plan { return must(Hierarchical(hostsOf(n, n))) },
	"hierarchical-ordered":      func(n int) Plan { return must(HierarchicalOrdered(hostsOf(n, 1, 3, 2))) },
	"hierarchical-two":          func(n int) Plan { return must(HierarchicalOrdered(hostsOf(n, (n+1)/2))) },
	"double-tree":               Trees,
	"double-tree-broadcast":     func(n int) Plan { return TreesBroadcast(n, n/2) },
})

func withNamed(all map[string]func(n int) Plan) map[string]func(n int) Plan {
	for _, c := range Collectives()[Broadcast:] {
		for _, name := range Names(c) {
			all[c.String()+" "+name] = func(n int) Plan { return planOf(c, name, n, n/2) }
		}
	}
	return all
}

// TestOtherPlansAreCorrect: every plan is proved, and walks to the same result in any
// interleaving.
func TestOtherPlansAreCorrect(t *testing.T) {
	rng := testenv.Rand(t)
	for name, build := range otherPlans {
		for n := 1; n <= 20; n++ {
			p := build(n)
			require.NoError(t, Check(p), "%s of %d", name, n)
			if n > 7 {
				continue
			}
			want := ""
			for range 10 {
				got, err := newInterleaver(p).run(rng)
				if err != nil || want != "" && got != want {
					t.Fatalf("%s of %d walks to %s, %v; before to %s", name, n, got, err, want)
				}
				want = got
			}
		}
	}
	for _, build := range []func(int) Plan{Direct, DirectPull, Exchange, Halving} {
		assert.NoError(t, Check(build(64)))
	}
}

// TestLeftToRight is the canonical order: which plans keep it, and that swapping
// the operands of one addition does not break it.
func TestLeftToRight(t *testing.T) {
	always := "reduce flat,reduce pairwise,reduce chain,reduce direct,reduce direct-pull,scan flat,scan chain,flat,flat-reducescatter,pairwise,pairwise-reducescatter,direct,direct-pull,direct-reducescatter,hierarchical-ordered,hierarchical-two"
	never := "recursive-doubling halving-doubling" // from 4 ranks on
	for name, build := range otherPlans {
		for n := 1; n <= 9; n++ {
			p := build(n)
			got := LeftToRight(p)
			switch {
			case strings.Contains(","+always+",", ","+name+","):
				if !got || p.Collective != AllReduce && !RankOrdered(p) {
					t.Errorf("%s of %d is not in rank order", name, n)
				}
			case n <= 2 && !got:
				t.Errorf("%s of %d adds in more than one way", name, n)
			case strings.Contains(never, name) && n > 3 && got:
				t.Errorf("%s of %d is in rank order", name, n)
			}
		}
	}
	for n := 1; n <= 9; n++ {
		if !LeftToRight(Chain(n)) || LeftToRight(Ring(n)) != (n <= 2) {
			t.Errorf("the chain or ring of %d", n)
		}
		if !RankOrdered(Doubling(n)) || !RankOrdered(Flat(n)) || !RankOrdered(Direct(n)) || !RankOrdered(Exchange(n)) {
			t.Errorf("%d ranks: an operator that does not commute goes wrong", n)
		}
	}
}

// TestBadInterleavingsAreRaces breaks plans in all small ways. Where a walk goes
// wrong, gets stuck or differs from another walk, Check must have said so.
func TestBadInterleavingsAreRaces(t *testing.T) {
	for name, build := range otherPlans {
		for _, n := range []int{2, 3} {
			t.Run(fmt.Sprintf("%s/%d", name, n), func(t *testing.T) {
				rng := testenv.Rand(t)
				caught, p := 0, build(n)
				for _, m := range stepMutants(p) {
					checkErr := Check(m)
					if checkErr != nil {
						caught++
						continue
					}
					want := ""
					for range 30 {
						got, err := newInterleaver(m).run(rng)
						if err == errStuck && strings.Contains(m.String(), "send") {
							continue // a walk's messages keep program order, a plan's need not
						}
						if err != nil || want != "" && got != want {
							t.Fatalf("Check accepts what walks to %q, %v, and before to %q:\n%v", got, err, want, m)
						}
						want = got
					}
				}
				if caught == 0 {
					t.Error("no breakage was caught")
				}
			})
		}
	}
}

// stepMutants are p with a step left out, repeated, moved one place, or changed.
func stepMutants(p Plan) (all []Plan) {
	for r, steps := range p.Steps {
		for i, s := range steps {
			without := clone(p)
			without.Steps[r] = append(without.Steps[r][:i], without.Steps[r][i+1:]...)
			twice := clone(p)
			twice.Steps[r] = append(twice.Steps[r][:i:i], append([]Step{s}, twice.Steps[r][i:]...)...)
			all = append(all, without, twice)
			if i > 0 {
				swapped := clone(p)
				swapped.Steps[r][i-1], swapped.Steps[r][i] = s, steps[i-1]
				all = append(all, swapped)
			}
			for op := Send; op <= Await; op++ {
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

// TestRaceErrors: the error says who races with whom for what.
func TestRaceErrors(t *testing.T) {
	for want, edit := range map[string]func(p *Plan){
		"has begun": func(p *Plan) { p.Steps[0] = append(p.Steps[0][:1], p.Steps[0][2:]...) }, // rank 0 does not wait for rank 1
		"rank 1 ends without a signal": func(p *Plan) {
			n := len(p.Steps[1])
			p.Steps[1] = p.Steps[1][:n-1] // rank 1 does not wait for rank 0's put
		},
		"race for chunk": func(p *Plan) { p.Steps[0][6] = Step{Put, 1, 1, 2} }, // which is rank 1's
	} {
		p := Direct(2)
		edit(&p)
		assert.ErrorContains(t, Check(p), want)
	}
}

func TestHostsAreChecked(t *testing.T) {
	for _, hosts := range [][][]int{nil, {{0, 1}, {3}}, {{1, 0}}, {{0}, {}}, {{0, 1}, {1, 2}}} {
		_, err := Hierarchical(hosts)
		assert.Error(t, err, "%v are no hosts", hosts)
	}
	_, err := HierarchicalOrdered([][]int{{0, 2}, {1, 3}})
	assert.Error(t, err, "interleaved hosts cannot be added in rank order")
}
