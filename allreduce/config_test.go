package allreduce_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

func TestInvalidConfig(t *testing.T) {
	// The keys are parts of the expected errors.
	configs := map[string]allreduce.Config{
		"Rank is 3, want 0 to 2":   {Rank: 3, WorldSize: 3},
		"Rank is -1, want 0 to 2":  {Rank: -1, WorldSize: 3},
		"WorldSize is -2":          {WorldSize: -2},
		"no rendezvous store":      {WorldSize: 2},
		"Conns is 100":             {WorldSize: 1, Tuning: allreduce.Tuning{Conns: 100}},
		"depth 33":                 {WorldSize: 1, Tuning: allreduce.Tuning{Depth: 33}},
		"sub-chunk of 1 bytes":     {WorldSize: 1, Tuning: allreduce.Tuning{SubChunk: 1}},
		"of scratch memory":        {WorldSize: 1, Tuning: allreduce.Tuning{SubChunk: 1 << 30}},
		`algorithm "tree"`:         {WorldSize: 1, Tuning: allreduce.Tuning{Algorithm: "tree"}},
		"the order lists 2 ranks":  {WorldSize: 1, Tuning: allreduce.Tuning{RingOrder: []int{0, 1}}},
		"WorldSize is not set":     {Rank: 1},
		"no launcher was detected": {Store: rendezvous.NewMemory()},
		"Config.Drivers is empty":  {WorldSize: 1, Drivers: []transport.Driver{}},
		"Config.Drivers[0] is nil": {WorldSize: 1, Drivers: []transport.Driver{nil}},
		"two drivers named":        {WorldSize: 1, Drivers: []transport.Driver{tcpDriver(), tcpDriver()}},
		"cannot reduce in rank order": {
			WorldSize:      3,
			Store:          rendezvous.NewMemory(),
			Tuning:         allreduce.Tuning{Algorithm: "ring"},
			ReductionOrder: allreduce.RankOrder,
		},
	}

	for want, c := range configs {
		g, err := allreduce.Join(t.Context(), c)
		if err == nil {
			g.Close()
		}
		assert.ErrorIs(t, err, allreduce.ErrInvalid, "%+v", c)
		assert.ErrorContains(t, err, want, "%+v", c)
	}
}

// TestStoreWithoutRank checks that RINGO_STORE without a rank is an error rather than a group of
// one.
func TestStoreWithoutRank(t *testing.T) {
	t.Setenv("RINGO_STORE", "file://"+t.TempDir())
	_, err := allreduce.Join(t.Context(), allreduce.Config{})
	assert.ErrorIs(t, err, allreduce.ErrInvalid)
	assert.ErrorContains(t, err, "RINGO_RANK")
}

// TestTokenFromEnvironment checks that RINGO_TOKEN_FILE applies even if Config sets the rank.
func TestTokenFromEnvironment(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte("secret-token-for-tests\n"), 0o600))
	t.Setenv("RINGO_TOKEN_FILE", file)

	// Rank 0 takes its token from the file, without the newline, and rank 1 from its configuration.
	fromFile := allreduce.Config{}
	same := allreduce.Config{Token: []byte("secret-token-for-tests")}
	requireNoErrors(t, joinAll(t, fromFile, same))

	different := allreduce.Config{Token: []byte("other-token-for-tests")}
	for rank, err := range joinAll(t, fromFile, different) {
		assert.ErrorContains(t, err, "token", "rank %d", rank)
	}
}

// TestJoinComparesSettings checks that all ranks are told which setting differs, and between which ranks.
func TestJoinComparesSettings(t *testing.T) {
	leak.Check(t)
	depth2 := allreduce.Config{Tuning: allreduce.Tuning{Depth: 2}}
	depth3 := allreduce.Config{Tuning: allreduce.Tuning{Depth: 3}}
	for rank, err := range joinAll(t, depth2, depth3) {
		assert.ErrorIs(t, err, allreduce.ErrConfigMismatch, "rank %d", rank)
		assert.ErrorContains(t, err, "depth: rank 0", "rank %d", rank)
		assert.ErrorContains(t, err, "has 2, rank 1", "rank %d", rank)
	}
}

// TestLargeDepthFitsPool checks that a Depth that passes validation also fits in the staging pool.
func TestLargeDepthFitsPool(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	cfg := allreduce.Config{Tuning: allreduce.Tuning{Depth: 16}}
	requireNoErrors(t, runGroup(t, 16, cfg, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, make([]float32, 100_000), reduce.Sum)
	}))
}

func TestReductionOrderVariable(t *testing.T) {
	leak.Check(t)
	for _, c := range []struct {
		value string                   // of RINGO_REDUCTION_ORDER
		field allreduce.ReductionOrder // in the Config
		want  allreduce.ReductionOrder
	}{
		{value: "", want: allreduce.AlgorithmOrder},
		{value: "algorithm", want: allreduce.AlgorithmOrder},
		{value: "rank", want: allreduce.RankOrder},
		{value: "algorithm", field: allreduce.RankOrder, want: allreduce.RankOrder},
	} {
		t.Setenv("RINGO_REDUCTION_ORDER", c.value)
		requireNoErrors(t, runGroup(t, 3, allreduce.Config{ReductionOrder: c.field}, func(ctx context.Context, g *allreduce.Group) error {
			assert.Equal(t, c.want, g.Info().ReductionOrder, "%+v", c)
			if c.want != allreduce.RankOrder {
				return nil
			}
			return checkSumOfNoise(ctx, g, make([]float32, 300_000))
		}))
	}

	// The variable is validated like the field.
	ring := withAlgorithm(allreduce.Config{}, "ring")
	errorByValue := map[string]string{
		"rank": "cannot reduce in rank order",
		"fast": `RINGO_REDUCTION_ORDER="fast"`,
	}
	for value, want := range errorByValue {
		t.Setenv("RINGO_REDUCTION_ORDER", value)
		for _, err := range joinAll(t, ring, ring, ring) {
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, want)
		}
	}
}

func TestReductionOrderMismatch(t *testing.T) {
	leak.Check(t)
	for _, err := range joinAll(t, allreduce.Config{}, inRankOrder(allreduce.Config{})) {
		assert.ErrorIs(t, err, allreduce.ErrConfigMismatch)
		assert.ErrorContains(t, err, "reduction order")
	}
}

func TestProfileFile(t *testing.T) {
	const latencyNS = 10_000_000 // far above that of the built-in profile
	profile := calibration.Default()
	profile.Shared.LatencyNS = latencyNS
	profile.Loopback.LatencyNS = latencyNS
	data, err := json.Marshal(profile)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "profile.json")
	require.NoError(t, os.WriteFile(file, data, 0o600))

	usesProfile := func(_ context.Context, g *allreduce.Group) error {
		choice, err := g.Explain(allreduce.BarrierRequest())
		assert.GreaterOrEqual(t, choice.CostNS, int64(latencyNS))
		return err
	}
	t.Setenv("RINGO_PROFILE", file)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, usesProfile))

	// The field takes precedence over the variable.
	t.Setenv("RINGO_PROFILE", file+".missing")
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{Tuning: allreduce.Tuning{Profile: file}}, usesProfile))

	_, err = allreduce.Config{WorldSize: 1}.Resolve()
	assert.ErrorIs(t, err, allreduce.ErrInvalid)
	assert.ErrorContains(t, err, `RINGO_PROFILE="`+file)
}
