package schedule_test

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestPermuteByIdentity(t *testing.T) {
	for _, build := range plantest.BasicPlans {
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
	for _, build := range plantest.BasicPlans {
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
	p := schedule.Plan{Collective: schedule.AllGather, Name: "wide", Ranks: 4, Chunks: 4, Steps: [][]schedule.Step{
		{{Op: schedule.Recv, Peer: 3, Lo: 3, Hi: 4}, {Op: schedule.Recv, Peer: 1, Lo: 1, Hi: 2}, {Op: schedule.Recv, Peer: 2, Lo: 2, Hi: 3}, {Op: schedule.Send, Peer: 1, Lo: 0, Hi: 4}, {Op: schedule.Send, Peer: 2, Lo: 0, Hi: 4}, {Op: schedule.Send, Peer: 3, Lo: 0, Hi: 4}},
		{{Op: schedule.Send, Peer: 0, Lo: 1, Hi: 2}, {Op: schedule.Recv, Peer: 0, Lo: 0, Hi: 4}},
		{{Op: schedule.Send, Peer: 0, Lo: 2, Hi: 3}, {Op: schedule.Recv, Peer: 0, Lo: 0, Hi: 4}},
		{{Op: schedule.Send, Peer: 0, Lo: 3, Hi: 4}, {Op: schedule.Recv, Peer: 0, Lo: 0, Hi: 4}},
	}}
	p.Steps[0][3].Hi, p.Steps[1][1].Hi = 3, 3
	p.Steps[0] = slices.Insert(p.Steps[0], 4, schedule.Step{Op: schedule.Send, Peer: 1, Lo: 3, Hi: 4})
	p.Steps[1] = append(p.Steps[1], schedule.Step{Op: schedule.Recv, Peer: 0, Lo: 3, Hi: 4})
	q, err := permute(p, []int{2, 0, 3, 1})
	require.NoError(t, err)
	for _, p := range []schedule.Plan{p, q} {
		require.NoError(t, verify.Check(p))
	}
	want := []schedule.Step{{Op: schedule.Send, Peer: 2, Lo: 0, Hi: 1}, {Op: schedule.Recv, Peer: 2, Lo: 0, Hi: 1}, {Op: schedule.Recv, Peer: 2, Lo: 2, Hi: 4}, {Op: schedule.Recv, Peer: 2, Lo: 1, Hi: 2}}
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
		_, err := permute(plantest.PlanOf(schedule.AllReduce, "ring", 3), tt.order)
		assert.ErrorContains(t, err, tt.want, tt.order)
	}
	bad := plantest.PlanOf(schedule.AllReduce, "ring", 3)
	bad.Steps[0][0].Peer = 3
	_, err := permute(bad, []int{0, 1, 2})
	assert.Error(t, err, "an ill-formed plan was permuted")
}

// permute returns a copy of p in which rank order[i] takes the role of rank i. Per-rank blocks are
// renumbered so that rank r still owns block r. It fails if p is malformed or a Scan, or if order
// is not a permutation of the ranks.
func permute(p schedule.Plan, order []int) (schedule.Plan, error) {
	if err := p.Validate(); err != nil {
		return schedule.Plan{}, err
	}
	if err := schedule.CheckOrder(order, p.Ranks); err != nil {
		return schedule.Plan{}, err
	}
	if p.Collective.Prefix() {
		return schedule.Plan{}, fmt.Errorf("schedule: cannot permute the ranks of a %v", p.Collective)
	}
	q := p
	if q.Steps = make([][]schedule.Step, p.Ranks); p.Collective.Rooted() {
		q.Root = order[p.Root]
	}
	for i, steps := range p.Steps {
		q.Steps[order[i]] = schedule.Reordered(p.Collective, steps, order)
	}
	return q, nil
}
