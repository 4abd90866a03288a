package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestOperationsOfVersus checks that -C accepts and describes every operation of "arbench vs".
func TestOperationsOfVersus(t *testing.T) {
	described := strings.FieldsFunc(operationsHelp(), func(r rune) bool { return r == ' ' || r == ',' })
	for _, name := range workload.Operations() {
		o, err := parsed("-C " + name)
		require.NoError(t, err)
		assert.Equal(t, []bench.Operation{bench.Operation(name)}, o.bench.Operations)
		assert.Contains(t, described, name)
	}
}

func TestAllOmitsScenarios(t *testing.T) {
	all, err := parseOperations("all")
	require.NoError(t, err)
	assert.Subset(t, all, append(bench.Collectives(), "alltoallv", "sendrecv"))
	assert.False(t, slices.ContainsFunc(all, bench.Operation.IsScenario))

	extended, err := parseOperations("all,scan,pingpong")
	require.NoError(t, err)
	assert.Equal(t, append(all, "pingpong"), extended)
}

func TestAlgorithmSelection(t *testing.T) {
	o, err := parsed("-a ring -C allgatherv,sendrecv,inflight,barrier")
	require.NoError(t, err)
	assert.Equal(t, "allgather:ring,allreduce:ring", o.algorithmSelection())
}

func TestAlgorithmFlagPrecedesVariable(t *testing.T) {
	t.Setenv("RINGO_ALGORITHM", "chain")
	for flags, want := range map[string]string{"": "chain", "-a 1": "chain", "-a auto": "auto", "-a ring": "ring"} {
		o, err := parsed(flags)
		require.NoError(t, err)
		assert.Equal(t, want, o.requestedAlgorithm(), flags)
		assert.Equal(t, want == "chain", o.algorithmSelection() == "", "%s: only an empty field leaves it to the variable", flags)
	}
}

// TestSendsAndScenarios checks the table and the report of the operations that are not one collective.
func TestSendsAndScenarios(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	names := []string{"sendrecv", "pingpong", "stream", "listener", "startwait", "inflight",
		"acrossrecv", "twogroups", "varying", "userop", "prescaled"}
	path := filepath.Join(t.TempDir(), "r.json")
	r := arbench(t, "-np", "2", "--sizes", "4K", "-n", "2", "-w", "0", "-C", strings.Join(names, ","), "-J", path, "--repeats", "1")
	require.Zero(t, r.Status, r.Stderr)
	assert.Len(t, rows(r.Stdout), len(names))

	results := readJSON(t, path).Results
	require.Len(t, results, len(names))
	for i, row := range results {
		assert.Equal(t, names[i], row.Collective)
		assert.Equal(t, 4096, row.Size, row.Collective)
		assert.Positive(t, row.Checked, row.Collective)
		// On two ranks, the bus factor of AllReduce is also 1.
		assert.Equal(t, row.OutOfPlace.AlgBW, row.OutOfPlace.BusBW, row.Collective)
	}
	assert.Zero(t, results[0].Payload)
	assert.Equal(t, 2*4096, results[1].Payload)
}
