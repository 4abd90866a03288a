package main

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

func TestOutputsKeepInputs(t *testing.T) {
	// Only a profile is read before the check, while its flag is parsed.
	profile, err := json.Marshal(calibration.Default())
	require.NoError(t, err)

	binary.CheckKeepsInput(t, storedtest.TempFile(t, "input.json", profile),
		"--profile IN -J OUT",
		"--profile IN --csv OUT",
		"--profile IN --plot OUT",
		"--profile IN --timeline OUT",
		"view IN --export OUT",
		"compare old IN -J OUT",
		"compare DIR new -J IN",
		"tune --network IN -o OUT",
		"vs --baseline IN -J OUT",
		"vs --baseline IN --csv OUT",
		"vs --baseline IN --plot OUT")
}

func TestReportKeepsLatestCycles(t *testing.T) {
	c := console{report: bench.NewReport(bench.Setup{})}
	const cycles = maxEarlierCycles + 3
	for cycle := 1; cycle <= cycles; cycle++ {
		c.report.Add(bench.Result{Iterations: cycle})
		c.endCycle()
	}

	r := c.report
	require.Equal(t, cycles, r.Cycles)
	require.Equal(t, []bench.Result{{Iterations: cycles}}, r.Results)
	require.Len(t, r.EarlierCycles, maxEarlierCycles)
	for i, rows := range r.EarlierCycles {
		require.Equal(t, []bench.Result{{Iterations: i + 3}}, rows)
	}
}
