package main

import (
	"encoding/csv"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

func TestSmallRun(t *testing.T) {
	t.Parallel()
	for _, transport := range []string{"auto", "shm", "tcp", "inproc"} {
		r := arbench(t, "-np", "2", "-b", "0", "-e", "64K", "-n", "3", "-t", transport)
		if r.Status != 0 || r.Stderr != "" {
			t.Fatalf("%s: status %d\n%s%s", transport, r.Status, r.Stdout, r.Stderr)
		}
		table := rows(r.Stdout)
		if len(table) != 9 || table[0][0] != "0" || table[8][0] != "65536" {
			t.Errorf("%s: want 9 rows from 0 to 65536 bytes, got:\n%s", transport, r.Stdout)
		}
		for _, row := range table {
			if len(row) != 13 || row[2] != "float32" || row[3] != "sum" || row[4] != "-1" || row[8] != "0" || row[12] != "0" {
				t.Errorf("%s: unexpected row %v", transport, row)
			}
		}
		for _, text := range []string{"# ranks: 2 ", "# transport: ", "# algorithm: auto",
			"# Checked elements     : 87380", "# Out of bounds values : 0 OK", "# Avg bus bandwidth"} {
			assert.Contains(t, r.Stdout, text, transport)
		}
	}
}

// TestListedSizes checks --sizes and --budget.
func TestListedSizes(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "r.json")
	r := arbench(t, "-np", "2", "--sizes", "4,96,8K", "-n", "1000", "--budget", "1ns", "-J", path)
	if r.Status != 0 {
		t.Fatalf("status %d\n%s", r.Status, r.Stderr)
	}
	results := readJSON(t, path).Results
	if len(results) != 3 || results[0].Size != 4 || results[1].Size != 96 || results[2].Size != 8192 ||
		results[2].Iterations != 3 {
		t.Errorf("unexpected results %+v", results)
	}
}

// TestAllCollectives checks each type and operator of each collective.
func TestAllCollectives(t *testing.T) {
	for _, transport := range []string{"tcp", "shm", "inproc"} {
		r := arbench(t, "-np", "3", "-b", "0", "-e", "8K", "-f", "8", "-n", "2", "-w", "1",
			"-C", "all", "-d", "all", "-o", "all", "-t", transport, "--subchunk", "1K")
		if r.Status != 0 || !strings.Contains(r.Stdout, "# Out of bounds values : 0 OK") {
			t.Errorf("%s: status %d\n%s%s", transport, r.Status, r.Stdout, r.Stderr)
		}
		if n := len(rows(r.Stdout)); n < 400 {
			t.Errorf("%s: only %d rows", transport, n)
		}
	}
}

func TestOneRank(t *testing.T) {
	for _, transport := range []string{"tcp", "inproc"} {
		r := arbench(t, "-np", "1", "-e", "1K", "-C", "all", "-t", transport)
		if r.Status != 0 || !strings.Contains(r.Stdout, "# Avg bus bandwidth    : -") || rows(r.Stdout)[0][7] != "-" {
			t.Errorf("status %d\n%s%s", r.Status, r.Stdout, r.Stderr)
		}
	}
}

func TestFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := func(n string) string { return filepath.Join(dir, n) }
	r := arbench(t, "-np", "2", "-e", "4K", "-n", "3", "-J", name("r.json"), "--csv",
		name("r.csv"), "--plot", name("r.svg"), "--mode", "latency", "--seed", "7", "--percentiles", "p90")
	if r.Status != 0 {
		t.Fatalf("status %d\n%s", r.Status, r.Stderr)
	}
	report := readJSON(t, name("r.json"))
	if len(report.Results) != 2 || report.Config.Mode != bench.Latency || report.Config.Seed != 7 ||
		report.Results[0].Transport != "shm" || report.Results[0].Algorithm != "direct" {
		t.Errorf("unexpected report %+v", report)
	}
	if row := rows(r.Stdout)[0]; len(row) != 14 || report.Results[0].Percentiles["p90"] == 0 ||
		len(report.Config.Devices) != 2 || report.EndTime.Before(report.StartTime) {
		t.Errorf("row %v, report %+v", row, report)
	}
	require.Equal(t, []bench.NetworkCounter{}, report.Network, "shared memory has no network counters")
	f, err := os.Open(name("r.csv"))
	require.NoError(t, err)
	defer f.Close()
	if lines, err := csv.NewReader(f).ReadAll(); err != nil || len(lines) != 3 {
		t.Errorf("csv: %v, %v; want 3 lines", lines, err)
	}
	if svg, err := os.ReadFile(name("r.svg")); err != nil || !strings.Contains(string(svg), "bus bandwidth") {
		t.Errorf("svg: %v", err)
	}
	if left, _ := os.ReadDir(dir); len(left) != 3 {
		t.Errorf("files: %v, want 3", left)
	}
}

func readJSON(t *testing.T, path string) (report bench.Report) {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &report))
	return report
}

// TestStandardOutput checks that -J - moves the table to standard error.
func TestStandardOutput(t *testing.T) {
	t.Parallel()
	r := arbench(t, "-np", "2", "-e", "1K", "-J", "-")
	var report bench.Report
	if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil || r.Status != 0 || len(rows(r.Stderr)) != 1 {
		t.Errorf("status %d, %v\n%s", r.Status, err, r.Stderr)
	}
}

func TestFullDisk(t *testing.T) {
	t.Parallel()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip("no /dev/full here")
	}
	defer full.Close()
	for _, flag := range []string{"-J", "--csv"} {
		r := arbench(t, "-np", "2", "-e", "1K", flag, "/dev/full")
		if r.Status != cli.Failed || !strings.Contains(r.Stderr, "cannot write /dev/full: ") ||
			strings.Count(r.Stderr, "\n") != 1 {
			t.Errorf("%s: status %d, %s", flag, r.Status, r.Stderr)
		}
	}
	cmd := binary.Command(t, "-np", "2", "-e", "1K")
	cmd.Stdout = full
	if err := cmd.Run(); err == nil || cmd.ProcessState.ExitCode() != cli.Failed {
		t.Errorf("unwritable stdout: got %v, want exit status 1", err)
	}
}

func TestMinBusBW(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "r.json")
	r := arbench(t, "-np", "2", "-e", "1K", "--min-busbw", "1e9", "-J", path)
	if r.Status != cli.Failed || !strings.Contains(r.Stderr, "below --min-busbw 1e+09") ||
		readJSON(t, path).AverageBusBandwidth.Okay {
		t.Errorf("status %d, %s", r.Status, r.Stderr)
	}
	if r := arbench(t, "-np", "2", "-b", "64K", "-e", "64K", "--min-busbw", "1e-9"); r.Status != 0 {
		t.Errorf("status %d, %s", r.Status, r.Stderr)
	}
}
