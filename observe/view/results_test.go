package view

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func mustParseResults(t *testing.T, text string) *results {
	r, err := parseResults([]byte(text))
	require.NoError(t, err)
	return r
}

func TestResultsHaveFiguresOfFile(t *testing.T) {
	r := mustParseResults(t, `{"schema_version": 2, "results": [{"collective": "inflight", "size": 1000,
		"out_of_place": {"time": 1, "alg_bw": 64, "bus_bw": 96, "nwrong": 3},
		"in_place": {"time": 2, "alg_bw": 32, "bus_bw": null, "nwrong": null}}]}`)

	require.Len(t, r.Series, 2)
	assert.Equal(t, "out-of-place", r.Series[0].Buffers)
	assert.Equal(t, []measurement{{Size: 1000, Time: 1, AlgBW: new(64.0), BusBW: new(96.0), Wrong: new(int64(3))}}, r.Series[0].Points)
	assert.Equal(t, "in-place", r.Series[1].Buffers)
	assert.Equal(t, []measurement{{Size: 1000, Time: 2, AlgBW: new(32.0)}}, r.Series[1].Points)
}

func TestResultsKeepAllRows(t *testing.T) {
	const row = `{"redop": "sum", "size": 8, "in_place": {"time": 1}}`
	for _, test := range []struct {
		keys          string
		labels, notes []string
	}{
		{`"cycles": 1, "results": [ROW]`, []string{""}, nil},
		{`"results": [ROW, ROW]`, []string{"", ", measurement 2"}, nil},
		{`"cycles": 2, "earlier_cycles": [[ROW]], "results": [ROW]`, []string{", cycle 1", ", cycle 2"}, nil},
		{
			`"cycles": 9, "earlier_cycles": [[ROW]], "results": [ROW]`,
			[]string{", cycle 8", ", cycle 9"},
			[]string{"The file has only the last 2 of 9 cycles."},
		},
		{
			`"args": ["arbench", "-N", "0"], "results": [ROW]`,
			[]string{""},
			[]string{"The file has only one cycle of -N, which may be unfinished."},
		},
	} {
		r := mustParseResults(t, `{"schema_version": 2, `+strings.ReplaceAll(test.keys, "ROW", row)+`}`)

		var labels []string
		for _, s := range r.Series {
			_, suffix, _ := strings.Cut(s.Label, "sum")
			labels = append(labels, suffix)
		}
		assert.Equal(t, test.labels, labels, test.keys)
		assert.Equal(t, test.notes, r.Notes, test.keys)
	}
}

func TestResultLabelsNameConditions(t *testing.T) {
	for _, test := range []struct{ config, row, want string }{
		{`"mode": "throughput"`, `"ranks": 2, "type": "int8", "redop": "max"`, "ring, 2 ranks, tcp, int8 max"},
		{`"mode": "latency"`, `"ranks": 2, "type": "int8", "redop": "none"`, "ring, 2 ranks, tcp, int8, latency mode"},
		{`"precision": "quantized"`, `"ranks": 2, "type": "float32", "redop": "sum"`, "ring, 2 ranks, tcp, float32 sum, quantized"},
		{`"mode": "throughput"`, `"ranks": 1, "type": "none", "redop": "none"`, "ring, 1 rank, tcp"},
	} {
		r := mustParseResults(t, `{"schema_version": 2, "config": {"algorithm": "ring", `+test.config+`},
			"results": [{"transport": "tcp", "in_place": {"time": 1}, `+test.row+`}]}`)
		assert.Equal(t, test.want, r.Series[0].Label)
	}
}

func TestResultsNameOperationsWithoutInPlace(t *testing.T) {
	r := mustParseResults(t, `{"schema_version": 2, "results": [
		{"collective": "allreduce", "in_place": {"time": 1}},
		{"collective": "alltoall", "size": 8, "in_place": {"time": 1, "separate_buffers": true}},
		{"collective": "alltoall", "size": 16, "in_place": {"time": 1, "separate_buffers": true}}]}`)

	want := "There is no in-place variant of alltoall, so the in-place figures also come from separate buffers."
	assert.Equal(t, []string{want}, r.Notes)
}

func TestResultsHaveErrors(t *testing.T) {
	for text, want := range map[string]string{
		`{"schema_version": 2, "errors": ["lost"], "average_bus_bandwidth": {"okay": false}}`: "lost",
		`{"schema_version": 2, "average_bus_bandwidth": {"okay": false}}`:                     "the bus bandwidth was below --min-busbw",
		`{"schema_version": 2, "out_of_bounds": {"count": 2}}`:                                "validation found 2 wrong elements",
		`{"version": 1, "failed": ["mpich: timeout"]}`:                                        "mpich: timeout",
	} {
		assert.Equal(t, []string{want}, mustParseResults(t, text).Errors)
	}

	_, err := parseResults([]byte(`{"errors": ["of another program"]}`))
	assert.ErrorContains(t, err, "no measurements")
}

func TestVersusScenarioHasNoBandwidth(t *testing.T) {
	r := mustParseResults(t, `{"tables": [{"ranks": 4, "cells": [
		{"operation": "allreduce", "size": 4000, "ringo_us": 2}, {"operation": "inflight", "size": 4000, "ringo_us": 2}]}]}`)

	require.Len(t, r.Series, 2)
	assert.Equal(t, []measurement{{Size: 4000, Time: 2, AlgBW: new(2.0), BusBW: new(3.0)}}, r.Series[0].Points)
	assert.Equal(t, []measurement{{Size: 4000, Time: 2}}, r.Series[1].Points)
}
