package schedule_test

import (
	"encoding"
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

var update = flag.Bool("update", false, "write the golden files")

var (
	_ encoding.TextAppender  = schedule.Plan{}
	_ encoding.TextMarshaler = schedule.Plan{}
)

// golden returns the plans that have golden files in testdata.
func golden(t *testing.T) map[string]schedule.Plan {
	order := []int{0, 2, 1, 3}
	permuted, err := permute(plantest.PlanOf(schedule.AllReduce, "ring", 4), order)
	require.NoError(t, err)
	scattered, err := permute(plantest.PlanOf(schedule.ReduceScatter, "ring", 4), order)
	require.NoError(t, err)

	return map[string]schedule.Plan{
		"ring-1":                        plantest.PlanOf(schedule.AllReduce, "ring", 1),
		"ring-2":                        plantest.PlanOf(schedule.AllReduce, "ring", 2),
		"ring-3":                        plantest.PlanOf(schedule.AllReduce, "ring", 3),
		"ring-4":                        plantest.PlanOf(schedule.AllReduce, "ring", 4),
		"ring-5":                        plantest.PlanOf(schedule.AllReduce, "ring", 5),
		"ring-8":                        plantest.PlanOf(schedule.AllReduce, "ring", 8),
		"ring-4-permuted":               permuted,
		"ring-reducescatter-4":          plantest.PlanOf(schedule.ReduceScatter, "ring", 4),
		"ring-reducescatter-4-permuted": scattered,
		"ring-allgather-4":              plantest.PlanOf(schedule.AllGather, "ring", 4),
		"chain-4":                       plantest.PlanOf(schedule.AllReduce, "chain", 4),
		"chain-reducescatter-4":         plantest.PlanOf(schedule.ReduceScatter, "chain", 4),
		"flat-3":                        plantest.PlanOf(schedule.AllReduce, "flat", 3),
		"flat-broadcast-3":              plantest.RootedPlan(schedule.Broadcast, "flat", 3, 1),
		"pairwise-3":                    plantest.PlanOf(schedule.AllReduce, "pairwise", 3),
		"pairwise-4":                    plantest.PlanOf(schedule.AllReduce, "pairwise", 4),
		"recursive-doubling-4":          plantest.PlanOf(schedule.AllReduce, "recursive-doubling", 4),
		"bruck-4":                       plantest.PlanOf(schedule.AllGather, "bruck", 4),
		"bruck-5":                       plantest.PlanOf(schedule.AllGather, "bruck", 5),
		"recursive-doubling-5":          plantest.PlanOf(schedule.AllReduce, "recursive-doubling", 5),
		"halving-doubling-4":            plantest.PlanOf(schedule.AllReduce, "halving-doubling", 4),
		"halving-doubling-6":            plantest.PlanOf(schedule.AllReduce, "halving-doubling", 6),
		"direct-3":                      plantest.PlanOf(schedule.AllReduce, "direct", 3),
		"direct-broadcast-3":            plantest.RootedPlan(schedule.Broadcast, "direct", 3, 2),
		"binomial-6":                    plantest.RootedPlan(schedule.Broadcast, "binomial", 6, 1),
		"scatter-allgather-4":           plantest.RootedPlan(schedule.Broadcast, "scatter-allgather", 4, 2),
		"hierarchical-2+1":              plantest.HostPlan("hierarchical", [][]int{{0, 1}, {2}}),
		"hierarchical-2+2":              plantest.HostPlan("hierarchical", [][]int{{0, 2}, {1, 3}}),
		"hierarchical-ordered-2+3":      plantest.HostPlan("hierarchical-ordered", [][]int{{0, 1}, {2, 3, 4}}),
	}
}

// TestGolden compares the plans with their golden files.
func TestGolden(t *testing.T) {
	for name, p := range golden(t) {
		file := filepath.Join("testdata", name+".txt")
		if *update {
			require.NoError(t, os.WriteFile(file, []byte(p.String()), 0o644))
		}

		text, err := os.ReadFile(file)
		require.NoError(t, err)
		assert.Equal(t, p.String(), string(text), "%s differs; run with -update if the change is intended:\n%v", file, p)

		parsed, err := plantest.ParsePlan(text)
		assert.NoError(t, err, file)
		assert.Equal(t, p, parsed, "%s: the parsed plan differs", file)
		assert.NoError(t, verify.Check(p), file)
	}
}

func TestTextRoundTrip(t *testing.T) {
	rng := testenv.Rand(t)
	for n := 1; n <= 20; n++ {
		for _, build := range plantest.BasicPlans {
			p, err := permute(build(n), rng.Perm(n))
			require.NoError(t, err)

			text, err := p.MarshalText()
			require.NoError(t, err)
			require.Equal(t, p.String(), string(text), "MarshalText differs from String")

			parsed, err := plantest.ParsePlan(text)
			require.NoError(t, err)
			require.Equal(t, p, parsed, "the plan does not round-trip")
		}
	}
}

func TestMarshalRejectsMalformedPlan(t *testing.T) {
	p := plantest.PlanOf(schedule.AllReduce, "ring", 2)
	p.Name = "x\nrank 0" // would add a line to the text
	text, err := p.MarshalText()
	assert.Error(t, err, "MarshalText returned %q", text)
}

func TestNames(t *testing.T) {
	for _, tt := range []struct{ got, want string }{
		{schedule.AllReduce.String(), "allreduce"},
		{schedule.ReduceScatter.String(), "reducescatter"},
		{schedule.AllGather.String(), "allgather"},
		{schedule.Collective(99).String(), "schedule.Collective(99)"},
		{schedule.Op(99).String(), "schedule.Op(99)"},
		{schedule.Broadcast.String(), "broadcast"},
		{schedule.Step{Op: schedule.Store, Peer: -1, Lo: 0, Hi: 4}.String(), "store 0:4"},
		{schedule.Step{Op: schedule.Send, Peer: 1, Lo: 2, Hi: 3}.String(), "send 2:3 to 1"},
		{schedule.Step{Op: schedule.RecvReduce, Peer: 0, Lo: 0, Hi: 4}.String(), "recvreduce 0:4 from 0"},
		{schedule.Step{Op: schedule.Finish, Peer: -1, Lo: 1, Hi: 2}.String(), "finish 1:2"},
	} {
		assert.Equal(t, tt.want, tt.got)
	}

	_, err := schedule.ParseCollective("alltosome")
	assert.Error(t, err, "unknown collective")
}
