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
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// Indices of the fields of a table row, and their number without --percentiles.
const (
	sizeColumn            = 0
	typeColumn            = 2
	operatorColumn        = 3
	rootColumn            = 4
	outOfPlaceBusBWColumn = 7
	outOfPlaceWrongColumn = 8
	inPlaceWrongColumn    = 12
	columnCount           = 13
)

func TestSmallRun(t *testing.T) {
	t.Parallel()
	comments := []string{
		"# ranks: 2 ",
		"# transport: ",
		"# algorithm: auto",
		"# Protocols            : allreduce ",
		"# Connections per peer : allreduce 1\n",
		"# Checked elements     : 87380", // (1 + 4 + ... + 16384) elements, in 2 placements on 2 ranks
		"# Out of bounds values : 0 OK",
		"# Avg bus bandwidth",
	}

	for _, transport := range []string{"auto", "shm", "tcp", "inproc"} {
		r := arbench(t, "-np", "2", "-b", "0", "-e", "64K", "-n", "3", "-t", transport)
		require.Zero(t, r.Status, "%s\n%s%s", transport, r.Stdout, r.Stderr)
		require.Empty(t, r.Stderr, transport)
		for _, comment := range comments {
			assert.Contains(t, r.Stdout, comment, transport)
		}

		table := rows(r.Stdout)
		require.Len(t, table, 9, transport) // 0, 4, 16, ..., 64K
		assert.Equal(t, "0", table[0][sizeColumn], transport)
		assert.Equal(t, "65536", table[8][sizeColumn], transport)

		for _, row := range table {
			require.Len(t, row, columnCount, transport)
			assert.Equal(t, "float32", row[typeColumn], transport)
			assert.Equal(t, "sum", row[operatorColumn], transport)
			assert.Equal(t, "-1", row[rootColumn], transport)
			assert.Equal(t, "0", row[outOfPlaceWrongColumn], transport)
			assert.Equal(t, "0", row[inPlaceWrongColumn], transport)
		}
	}
}

// TestListedSizes checks --sizes and --budget.
func TestListedSizes(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "r.json")
	r := arbench(t, "-np", "2", "--sizes", "4,96,8K", "-n", "1000", "--budget", "1ns", "-J", path)
	require.Zero(t, r.Status, r.Stderr)

	results := readJSON(t, path).Results
	require.Len(t, results, 3)
	for i, size := range []int{4, 96, 8192} {
		assert.Equal(t, size, results[i].Size)
	}
	assert.Equal(t, 3, results[2].Iterations, "the budget should reduce -n to its minimum")
}

func TestPrecision(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, precision := range []string{"narrow", "quantized"} {
		path := filepath.Join(t.TempDir(), "r.json")
		r := arbench(t, "-np", "4", "-t", "tcp", "-C", "allreduce,reducescatter,prescaled", "-d", "float32,bfloat16", "-o", "sum,avg",
			"--sizes", "200K", "-n", "1", "-w", "0", "--repeats", "0", "--"+precision, "-J", path)
		require.Zero(t, r.Status, r.Stderr)

		results := readJSON(t, path).Results
		require.Len(t, results, 12)
		for _, row := range results {
			assert.Contains(t, row.Op, precision)
			if precision == "quantized" {
				assert.InDelta(t, 0.012, row.InPlace.Error, 0.002, "%+v", row)
			} else {
				assert.Zero(t, row.InPlace.Error)
			}
		}
	}
}

// TestAllCollectives checks each type and operator of each collective.
func TestAllCollectives(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	operations, err := parseOperations("all")
	require.NoError(t, err)

	for _, transport := range []string{"tcp", "shm", "inproc"} {
		t.Run(transport, func(t *testing.T) {
			t.Parallel()
			rowCount := 0
			for _, operation := range operations { // on a busy machine, one run of all would be taken for hung
				r := arbench(t, "-np", "3", "-b", "0", "-e", "8K", "-f", "8", "-n", "2", "-w", "1",
					"-C", string(operation), "-d", "all", "-o", "all", "-t", transport, "--subchunk", "1K")
				if r.Status != 0 || !strings.Contains(r.Stdout, "# Out of bounds values : 0 OK") {
					t.Errorf("%s: status %d\n%s%s", operation, r.Status, r.Stdout, r.Stderr)
				}
				rowCount += len(rows(r.Stdout))
			}
			assert.GreaterOrEqual(t, rowCount, 400)
		})
	}
}

// TestOneRank checks that a single rank, which sends nothing, reports no bus bandwidth.
func TestOneRank(t *testing.T) {
	testenv.Long(t)
	for _, transport := range []string{"tcp", "inproc"} {
		r := arbench(t, "-np", "1", "-e", "1K", "-C", "all", "-t", transport)
		require.Zero(t, r.Status, "%s\n%s%s", transport, r.Stdout, r.Stderr)
		assert.Contains(t, r.Stdout, "# Avg bus bandwidth    : -", transport)
		assert.Equal(t, "-", rows(r.Stdout)[0][outOfPlaceBusBWColumn], transport)
	}
}

func TestFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := func(n string) string { return filepath.Join(dir, n) }
	r := arbench(t, "-np", "2", "-e", "4K", "-n", "3", "--mode", "latency", "--seed", "7", "--percentiles", "p90",
		"-J", name("r.json"), "--csv", name("r.csv"), "--plot", name("r.svg"))
	require.Zero(t, r.Status, r.Stderr)
	assert.Len(t, rows(r.Stdout)[0], columnCount+1, "want a column for p90")

	report := readJSON(t, name("r.json"))
	assert.Equal(t, bench.Latency, report.Config.Mode)
	assert.EqualValues(t, 7, report.Config.Seed)
	assert.Len(t, report.Config.Devices, 2)
	assert.False(t, report.EndTime.Before(report.StartTime), "from %v to %v", report.StartTime, report.EndTime)
	require.Equal(t, []bench.NetworkCounter{}, report.Network, "shared memory has no network counters")

	require.Len(t, report.Results, 2)
	assert.Equal(t, "shm", report.Results[0].Transport)
	assert.Equal(t, "direct", report.Results[0].Algorithm)
	assert.NotZero(t, report.Results[0].Percentiles["p90"])

	f, err := os.Open(name("r.csv"))
	require.NoError(t, err)
	defer f.Close()
	lines, err := csv.NewReader(f).ReadAll()
	require.NoError(t, err)
	assert.Len(t, lines, 3, "want a header and two rows")

	svg, err := os.ReadFile(name("r.svg"))
	require.NoError(t, err)
	assert.Contains(t, string(svg), "bus bandwidth")

	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Len(t, files, 3, "no temporary file should remain")
}

func readJSON(t *testing.T, path string) bench.Report {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)

	var report bench.Report
	require.NoError(t, json.Unmarshal(text, &report))
	return report
}

// TestStandardOutput checks that -J - moves the table to standard error.
func TestStandardOutput(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := arbench(t, "-np", "2", "-e", "1K", "-J", "-")
	assert.Zero(t, r.Status, r.Stderr)
	assert.Len(t, rows(r.Stderr), 1)

	var report bench.Report
	assert.NoError(t, json.Unmarshal([]byte(r.Stdout), &report))
}

func TestFullDisk(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		testenv.Missing(t, "/dev/full", err)
	}
	defer full.Close()

	for _, flag := range []string{"-J", "--csv"} {
		r := arbench(t, "-np", "2", "-e", "1K", flag, "/dev/full")
		assert.Equal(t, cli.Failed, r.Status, flag)
		assert.Contains(t, r.Stderr, "cannot write /dev/full: ", flag)
		assert.Equal(t, 1, strings.Count(r.Stderr, "\n"), "%s: want one line, got %s", flag, r.Stderr)
	}

	cmd := binary.Command(t, "-np", "2", "-e", "1K")
	cmd.Stdout = full
	err = cmd.Run()
	require.Error(t, err, "the table cannot be written")
	assert.Equal(t, cli.Failed, cmd.ProcessState.ExitCode())
}

func TestMinBusBW(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "r.json")
	r := arbench(t, "-np", "2", "-e", "1K", "--min-busbw", "1e9", "-J", path)
	assert.Equal(t, cli.Failed, r.Status, r.Stderr)
	assert.Contains(t, r.Stderr, "below --min-busbw 1e+09")
	assert.NotContains(t, r.Stderr, "is 0.00 GB/s")
	assert.False(t, readJSON(t, path).AverageBusBandwidth.Okay)

	r = arbench(t, "-np", "2", "-b", "64K", "-e", "64K", "--min-busbw", "1e-9")
	assert.Zero(t, r.Status, r.Stderr)
}
