package versus

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

func TestFirstCalls(t *testing.T) {
	own := timed(ringo)
	own.cases = []workload.Case{reduceCase, scanCase}
	own.samples[reduceCase] = map[int]workload.Result{
		1: {Median: 100, First: 300, SlowestWarmUp: 120},
		2: {Median: 100, First: 200, SlowestWarmUp: 110},
	}
	own.samples[scanCase] = map[int]workload.Result{1: {Median: 1, First: 8, SlowestWarmUp: 501}}
	neverRan := newContender(Command{library: "a", config: "x"})
	r := &Results{config: Config{Cases: own.cases}, jobs: [][]*contender{{own, neverRan}}}

	assert.Len(t, r.firstCalls(), 1)
	assert.Contains(t, markdown(t, r), "| shm, 2 ranks | ringo x | 200 | 3.00 | 500 | scan:64 |")

	var json strings.Builder
	require.NoError(t, r.WriteJSON(&json))
	assert.Contains(t, json.String(), `"first_us": 200`)
}

func TestReportStatesMethod(t *testing.T) {
	own := steady(ringo, 1)
	r := &Results{config: Config{Cases: own.cases}, jobs: [][]*contender{{own}}}
	summary, conditions, _ := strings.Cut(markdown(t, r), "## Conditions")
	assert.Equal(t, workload.KeepsAwake, strings.Contains(summary, "keeps Go's runtime awake"))
	assert.Contains(t, conditions, "- barrier: the benchmark's own")

	own.hosts = []string{"a", "b"}
	assert.Contains(t, markdown(t, r), "- barrier: each library's own")
}
