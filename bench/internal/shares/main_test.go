package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const sampleReport = `{"network": "4 hosts, 1 Gbit/s, 1ms one way", "tables": [{"cells": [{
	"size": 4194304,
	"ringo_share": {"median": 0.9, "low": 0.89, "high": 0.91},
	"ratios": [
		{"peer": "forced ring", "peer_share": {"median": 0.95, "low": 0.9, "high": 0.96}},
		{"peer": "openmpi ring", "peer_share": {"median": 0.8, "low": 0.7, "high": 0.85}},
		{"peer": "openmpi default", "peer_share": {"median": 0.5, "low": 0.4, "high": 0.6}},
		{"peer": "mpich ring", "peer_share": {"median": 0.45, "low": 0.4, "high": 0.5}},
		{"peer": "mpich default+huge", "peer_share": {"median": 0.4, "low": 0.3, "high": 0.5}},
		{"peer": "gloo default", "peer_share": {"median": 0.7, "low": 0.6, "high": 0.8}},
		{"peer": "gloo buckets", "peer_share": {"median": 0.6, "low": 0.5, "high": 0.7}}
	]}]}]}`

// summarize runs the command on one report, and returns its output and its image.
func summarize(t *testing.T, report string) (output, image string, err error) {
	dir := t.TempDir()
	reportPath, imagePath := filepath.Join(dir, "report.json"), filepath.Join(dir, "chart.svg")
	require.NoError(t, os.WriteFile(reportPath, []byte(report), 0o644))

	var out strings.Builder
	if err := run([]string{imagePath, "a rack=" + reportPath}, &out); err != nil {
		return "", "", err
	}

	data, err := os.ReadFile(imagePath)
	return out.String(), string(data), err
}

func TestTunedIsTheBestConfiguration(t *testing.T) {
	output, image, err := summarize(t, sampleReport)
	require.NoError(t, err)

	assert.Contains(t, output, `
| share of the lower bound | a rack |
|---|---|
| Ringo, default | 90% (89.0–91.0) |
| Ringo, zones labeled | - |
| Open MPI, default | 50% (40.0–60.0) |
| Open MPI, tuned | 80% (70.0–85.0) |
| MPICH, default | 40% (30.0–50.0) |
| MPICH, tuned | 45% (40.0–50.0) |
| Gloo, default | 70% (60.0–80.0) |
| Gloo, tuned | 70% (60.0–80.0) |
`)
	assert.Contains(t, output, "| Open MPI, tuned | openmpi ring |")
	assert.Contains(t, image, "a rack")
	assert.Contains(t, image, "1 Gbit/s, 4MiB")
}

func TestLabeledSitesHaveTheirOwnBar(t *testing.T) {
	output, image, err := summarize(t, strings.Replace(sampleReport, "forced ring", "forced labels", 1))
	require.NoError(t, err)

	assert.Contains(t, output, "| Ringo, default | 90% (89.0–91.0) |\n| Ringo, zones labeled | 95% (90.0–96.0) |")
	assert.Contains(t, image, "Ringo, zones labeled")
}

func TestRefusesIncompleteReports(t *testing.T) {
	for want, damage := range map[string]*strings.Replacer{
		"interval for Ringo":         strings.NewReplacer(`, "low": 0.89, "high": 0.91`, ""),
		"interval for Gloo, default": strings.NewReplacer("gloo default", "gloo other"),
		"has a failure: timed out":   strings.NewReplacer(`"tables"`, `"failed": ["timed out"], "tables"`),
		"want a report of one case":  strings.NewReplacer(`"cells": [`, `"cells": [{}, `),
	} {
		_, _, err := summarize(t, damage.Replace(sampleReport))
		assert.ErrorContains(t, err, want)
	}
}
