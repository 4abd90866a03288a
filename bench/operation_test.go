package bench

import (
	"bytes"
	"encoding/json"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/reduce"
)

func TestParseOperation(t *testing.T) {
	for _, c := range Operations() {
		back, err := ParseOperation(string(c))
		require.NoError(t, err)
		assert.Equal(t, c, back)
	}
	_, err := ParseOperation("frob")
	assert.ErrorContains(t, err, `"frob"`)
}

// TestBusFactors checks the factors documented by nccl-tests, and the factor of Scan.
func TestBusFactors(t *testing.T) {
	for name, want := range map[string]float64{
		"allreduce": 1.5, "reducescatter": 0.75, "allgather": 0.75, "alltoall": 0.75,
		"gather": 0.75, "scatter": 0.75, "broadcast": 1, "reduce": 1, "scan": 1,
		"sendrecv": 1, "pingpong": 1, "alltoallv": 0.75, "inflight": 1.5,
	} {
		c, err := ParseOperation(name)
		require.NoError(t, err)
		assert.Equal(t, want, c.BusFactor(4), name)
		assert.True(t, math.IsNaN(c.BusFactor(1)), name)
	}
	assert.True(t, math.IsNaN(Barrier.BusFactor(4)))
}

// TestNoInPlaceVariant checks that in-place AllToAll prints N/A, as in nccl-tests, and sets
// separate_buffers in JSON.
func TestNoInPlaceVariant(t *testing.T) {
	c := fullConfig()
	c.Operations = []Operation{"alltoall", "gather"}
	c.Types, c.Sizes = []reduce.Type{reduce.Int32}, ListSizes([]int{96})
	seen, _ := measure(t, newFakeWorld(3), c)
	r := sampleReport(4)
	r.Results = seen.rows
	var rows [][]string
	for line := range strings.Lines(string(formatTable(r, 0))) {
		if !strings.HasPrefix(line, "#") {
			rows = append(rows, strings.Fields(line))
		}
	}
	require.Len(t, rows, 2)
	for i, want := range []string{"96 8 int32 none -1 0 N/A", "96 8 int32 none 0 0 0"} {
		row := rows[i]
		require.Len(t, row, 13)
		assert.Equal(t, want, strings.Join(append(row[:5:5], row[8], row[12]), " "))
	}
	assert.Equal(t, 1, strings.Count(string(formatTable(r, 0)), "no in-place variant"))

	var text bytes.Buffer
	require.NoError(t, WriteJSON(&text, r))
	var doc struct {
		Results []struct {
			InPlace    map[string]any `json:"in_place"`
			OutOfPlace map[string]any `json:"out_of_place"`
		}
	}
	require.NoError(t, json.Unmarshal(text.Bytes(), &doc))
	for i, separate := range []any{true, nil} {
		row := doc.Results[i]
		assert.Equal(t, separate, row.InPlace["separate_buffers"])
		assert.Equal(t, separate == nil, row.InPlace["nwrong"] != nil)
		assert.NotZero(t, row.InPlace["time"])
		assert.Equal(t, 0.0, row.OutOfPlace["nwrong"])
		assert.NotContains(t, row.OutOfPlace, "separate_buffers")
	}
}
