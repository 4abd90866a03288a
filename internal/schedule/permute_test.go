package schedule

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPermuteByIdentity(t *testing.T) {
	for _, build := range basicPlans {
		p := build(6)
		if q, err := permute(p, []int{0, 1, 2, 3, 4, 5}); err != nil || !reflect.DeepEqual(p, q) {
			t.Errorf("%v %s: the identity permutation changed the plan: %v\n%v", p.Collective, p.Name, err, q)
		}
	}
}

// TestPermuteRoundTrip checks that the inverse permutation restores the plan.
func TestPermuteRoundTrip(t *testing.T) {
	order := testenv.Rand(t).Perm(9)
	back := make([]int, 9)
	for i, r := range order {
		back[r] = i
	}
	for _, build := range basicPlans {
		p := build(9)
		before := p.String()
		q, err := permute(p, order)
		require.NoError(t, err)
		assert.Equal(t, before, p.String(), "%v %s: permute changed its argument", p.Collective, p.Name)
		if reflect.DeepEqual(p, q) {
			t.Errorf("%v %s: nothing changed", p.Collective, p.Name)
		}
		if r, err := permute(q, back); err != nil || !reflect.DeepEqual(p, r) {
			t.Errorf("%v %s: the inverse permutation did not restore the plan: %v\n%v", p.Collective, p.Name, err, r)
		}
	}
}

// TestPermuteSplits checks that a range is split when its chunks are no longer contiguous.
func TestPermuteSplits(t *testing.T) {
	p := Plan{Collective: AllGather, Name: "wide", Ranks: 4, Chunks: 4, Steps: [][]Step{
		{{Recv, 3, 3, 4}, {Recv, 1, 1, 2}, {Recv, 2, 2, 3}, {Send, 1, 0, 4}, {Send, 2, 0, 4}, {Send, 3, 0, 4}},
		{{Send, 0, 1, 2}, {Recv, 0, 0, 4}},
		{{Send, 0, 2, 3}, {Recv, 0, 0, 4}},
		{{Send, 0, 3, 4}, {Recv, 0, 0, 4}},
	}}
	p.Steps[0][3].Hi, p.Steps[1][1].Hi = 3, 3
	p.Steps[0] = slices.Insert(p.Steps[0], 4, Step{Send, 1, 3, 4})
	p.Steps[1] = append(p.Steps[1], Step{Recv, 0, 3, 4})
	q, err := permute(p, []int{2, 0, 3, 1})
	require.NoError(t, err)
	for _, p := range []Plan{p, q} {
		require.NoError(t, Check(p))
	}
	want := []Step{{Send, 2, 0, 1}, {Recv, 2, 0, 1}, {Recv, 2, 2, 4}, {Recv, 2, 1, 2}}
	if !slices.Equal(q.Steps[0], want) {
		t.Errorf("got %v, want %v", q.Steps[0], want)
	}
}

func TestPermuteErrors(t *testing.T) {
	for _, tt := range []struct {
		order []int
		want  string
	}{
		{nil, "the order lists 0 ranks, want 3"},
		{[]int{0, 1, 2, 3}, "the order lists 4 ranks, want 3"},
		{[]int{0, 1, 3}, "order[2] is 3, want 0 to 2"},
		{[]int{0, -1, 2}, "order[1] is -1, want 0 to 2"},
		{[]int{2, 1, 2}, "lists rank 2 twice, at positions 0 and 2"},
	} {
		_, err := permute(planOf(AllReduce, "ring", 3), tt.order)
		assert.ErrorContains(t, err, tt.want, tt.order)
	}
	bad := planOf(AllReduce, "ring", 3)
	bad.Steps[0][0].Peer = 3
	_, err := permute(bad, []int{0, 1, 2})
	assert.Error(t, err, "an ill-formed plan was permuted")
}

// permute returns a copy of p in which rank order[i] takes the role of rank i. Per-rank blocks are
// renumbered so that rank r still owns block r. It fails if p is malformed or a Scan, or if order
// is not a permutation of the ranks.
func permute(p Plan, order []int) (Plan, error) {
	if err := p.validate(); err != nil {
		return Plan{}, err
	}
	if err := CheckOrder(order, p.Ranks); err != nil {
		return Plan{}, err
	}
	if p.Collective.traits().prefix {
		return Plan{}, fmt.Errorf("schedule: cannot permute the ranks of a %v", p.Collective)
	}
	q := p
	if q.Steps = make([][]Step, p.Ranks); p.Collective.Rooted() {
		q.Root = order[p.Root]
	}
	for i, steps := range p.Steps {
		q.Steps[order[i]] = reordered(p.Collective, steps, order)
	}
	return q, nil
}
