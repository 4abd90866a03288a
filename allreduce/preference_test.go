package allreduce_test

import (
	"context"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/reduce"
)

// selected returns the algorithm with which g would run r.
func selected(t *testing.T, g *allreduce.Group, r allreduce.Request) string {
	choice, err := g.Explain(r)
	assert.NoError(t, err)
	return choice.Algorithm
}

func TestAlgorithmVariable(t *testing.T) {
	leak.Check(t)
	x := make([]int, 1)
	for _, c := range []struct{ value, field, allReduce, broadcast string }{
		{value: "auto", allReduce: "flat", broadcast: "flat"},
		{value: "chain", allReduce: "chain", broadcast: "flat"},
		{value: "allreduce:ring,broadcast:double-tree", allReduce: "ring", broadcast: "double-tree"},
		{value: "double-tree", field: "allreduce:chain", allReduce: "chain", broadcast: "flat"},
		{value: "double-tree", field: "auto", allReduce: "flat", broadcast: "flat"},
	} {
		t.Setenv("RINGO_ALGORITHM", c.value)
		configs := sameConfigs(2, withAlgorithm(using(tcpDriver()), c.field))
		warnings := logWarnings(configs)
		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			sub, err := g.Split(ctx, 0, 0)
			if err != nil {
				return err
			}
			for _, group := range []*allreduce.Group{g, sub} {
				assert.Equal(t, c.allReduce, selected(t, group, allreduce.AllReduceRequest(x, x, reduce.Sum)), "%+v", c)
				assert.Equal(t, c.broadcast, selected(t, group, allreduce.BroadcastRequest(x, x, 0)), "%+v", c)
			}
			return sub.Close()
		}))
		assert.Empty(t, warnings.String(), "%+v", c)
	}
}

// TestAlgorithmVariableBreaksNoCall runs collectives that lack the algorithm, and in subgroups that cannot use it.
func TestAlgorithmVariableBreaksNoCall(t *testing.T) {
	leak.Check(t)
	for _, algorithm := range tuner.Algorithms() {
		t.Run(algorithm, func(t *testing.T) {
			t.Setenv("RINGO_ALGORITHM", algorithm)
			configs := hostConfigs([]int{0, 0, 0, 1}, allreduce.Config{})
			logWarnings(configs)
			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				if err := checkBasicCollectives(ctx, g); err != nil {
					return err
				}

				host, err := g.Split(ctx, g.Rank()/3, 0)
				if err != nil {
					return err
				}
				defer host.Close()
				return checkBasicCollectives(ctx, host)
			}))
		})
	}
}

func TestUnusableAlgorithmVariableWarnsOnce(t *testing.T) {
	leak.Check(t)
	t.Setenv("RINGO_ALGORITHM", "allreduce:ring")
	first := reduce.Func("first", false, func(in, inout []int) { copy(inout, in) })

	configs := sameConfigs(3, using(tcpDriver()))
	warnings := logWarnings(configs)
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		sub, err := g.Split(ctx, 0, 0)
		if err != nil {
			return err
		}
		for i, group := range []*allreduce.Group{g, g, sub} {
			x := make([]int, 1+100*i)
			x[0] = g.Rank() + 1
			assert.NoError(t, allreduce.AllReduce(ctx, group, x, first))
			assert.Equal(t, 1, x[0])
		}
		return sub.Close()
	}))

	assert.Equal(t, 1, strings.Count(warnings.String(), "RINGO_ALGORITHM"), warnings.String())
	assert.Contains(t, warnings.String(), "non-commutative operator")
}

// TestAlgorithmVariableMismatch also covers a field with the variable's value, with which a rank would reject
// a call that the others run.
func TestAlgorithmVariableMismatch(t *testing.T) {
	leak.Check(t)
	t.Setenv("RINGO_ALGORITHM", "ring")
	for _, field := range []string{"auto", "ring"} {
		for _, err := range joinAll(t, allreduce.Config{}, withAlgorithm(allreduce.Config{}, field)) {
			assert.ErrorIs(t, err, allreduce.ErrConfigMismatch)
			assert.ErrorContains(t, err, "has ring from RINGO_ALGORITHM, rank 1")
		}
	}
}

func TestConnsVariable(t *testing.T) {
	leak.Check(t)
	t.Setenv("RINGO_CONNS", "3")
	for field, want := range map[int]int{0: 3, 2: 2} {
		c := using(tcpDriver())
		c.Tuning.Conns = field
		requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
			// The connections open while large calls run.
			for fewest := make([]int32, 100_000); int(fewest[0]) < want; {
				fewest[0] = int32(g.Info().Conns)
				if err := allreduce.AllReduce(ctx, g, fewest, reduce.Min); err != nil {
					return err
				}
			}
			assert.Equal(t, want, g.Info().Conns)
			assert.Equal(t, want, g.FlightRecord().Conns)
			return nil
		}))
	}

	for _, err := range joinAll(t, allreduce.Config{}, allreduce.Config{Tuning: allreduce.Tuning{Conns: 2}}) {
		assert.ErrorIs(t, err, allreduce.ErrConfigMismatch)
		assert.ErrorContains(t, err, "RINGO_CONNS")
	}
}

func TestValuesOfTuningVariables(t *testing.T) {
	for assignment, want := range map[string]string{
		"RINGO_CONNS=0":               "",
		"RINGO_CONNS=16":              "",
		"RINGO_CONNS=17":              "want 1 to 16",
		"RINGO_CONNS=-1":              "want 1 to 16",
		"RINGO_CONNS=many":            "want 1 to 16",
		"RINGO_ALGORITHM=pairwise":    "",
		"RINGO_ALGORITHM=Tree":        "unknown algorithm",
		"RINGO_ALGORITHM=gather:ring": "want auto, binomial",
		"RINGO_ALGORITHM=ring":        "cannot reduce in rank order",
	} {
		t.Run(assignment, func(t *testing.T) {
			name, value, _ := strings.Cut(assignment, "=")
			t.Setenv(name, value)
			for _, err := range runGroup(t, 3, inRankOrder(allreduce.Config{}), runBarrier) {
				if want == "" {
					require.NoError(t, err)
					continue
				}
				assert.ErrorIs(t, err, allreduce.ErrInvalid)
				assert.ErrorContains(t, err, name+"="+strconv.Quote(value)+": ")
				assert.ErrorContains(t, err, want)
			}
		})
	}
}
