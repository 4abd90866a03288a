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
		back, err := parseOperation(string(c))
		require.NoError(t, err)
		assert.Equal(t, c, back)
	}
	_, err := parseOperation("frob")
	assert.ErrorContains(t, err, `"frob"`)
}

// TestBusFactors checks the factors documented by nccl-tests, and the factor of Scan.
func TestBusFactors(t *testing.T) {
	factorsOnFourRanks := map[string]float64{
		"allreduce": 1.5, "inflight": 1.5,
		"reducescatter": 0.75, "allgather": 0.75, "alltoall": 0.75, "alltoallv": 0.75, "gather": 0.75, "scatter": 0.75,
		"broadcast": 1, "reduce": 1, "scan": 1, "sendrecv": 1, "pingpong": 1,
	}
	for name, want := range factorsOnFourRanks {
		o, err := parseOperation(name)
		require.NoError(t, err)
		assert.Equal(t, want, o.BusFactor(4), name)
		assert.True(t, math.IsNaN(o.BusFactor(1)), name)
	}
	assert.True(t, math.IsNaN(Barrier.BusFactor(4)))
}

// allToAllAndGather returns a report with one row of AllToAll, which has no in-place variant, and one
// of Gather, which has.
func allToAllAndGather(t *testing.T) *Report {
	c := oneRowConfig("alltoall", reduce.Int32, reduce.Sum, 96)
	c.Operations = append(c.Operations, "gather")
	seen, _ := measure(t, newFakeWorld(3), c)

	r := sampleReport(4)
	r.Results = seen.rows
	return r
}

// TestNoInPlaceVariantInTable checks that in-place AllToAll prints N/A, as in nccl-tests.
func TestNoInPlaceVariantInTable(t *testing.T) {
	table := string(formatTable(allToAllAndGather(t), 0))

	var withoutTimes []string
	for _, fields := range dataRows(table) {
		require.Len(t, fields, 13)
		outOfPlaceWrong, inPlaceWrong := fields[8], fields[12]
		withoutTimes = append(withoutTimes, strings.Join(fields[:5], " ")+" "+outOfPlaceWrong+" "+inPlaceWrong)
	}
	assert.Equal(t, []string{"96 8 int32 none -1 0 N/A", "96 8 int32 none 0 0 0"}, withoutTimes)
	assert.Equal(t, 1, strings.Count(table, "no in-place variant"))
}

// TestNoInPlaceVariantInJSON checks that only in-place AllToAll sets separate_buffers.
func TestNoInPlaceVariantInJSON(t *testing.T) {
	var text bytes.Buffer
	require.NoError(t, WriteJSON(&text, allToAllAndGather(t)))
	var doc struct {
		Results []struct {
			InPlace    map[string]any `json:"in_place"`
			OutOfPlace map[string]any `json:"out_of_place"`
		}
	}
	require.NoError(t, json.Unmarshal(text.Bytes(), &doc))
	require.Len(t, doc.Results, 2)

	allToAll, gather := doc.Results[0].InPlace, doc.Results[1].InPlace
	assert.Equal(t, true, allToAll["separate_buffers"])
	assert.Nil(t, allToAll["nwrong"])
	assert.Nil(t, gather["separate_buffers"])
	assert.NotNil(t, gather["nwrong"])

	for _, row := range doc.Results {
		assert.NotZero(t, row.InPlace["time"])
		assert.Equal(t, 0.0, row.OutOfPlace["nwrong"])
		assert.NotContains(t, row.OutOfPlace, "separate_buffers")
	}
}
