package bench

import (
	"bytes"
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite the golden files in testdata")

// checkGolden compares got with testdata/name.
func checkGolden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	if !bytes.Equal(got, want) {
		t.Errorf("%s differs (run go test -update and review the diff)\ngot:\n%s\nwant:\n%s", path, got, want)
	}
}

func sampleSetup(ranks int) Setup {
	var devices []Device
	for rank, host := range []string{"alpha", "beta", "alpha", "beta"}[:ranks] {
		devices = append(devices, Device{Rank: rank, PID: 100 + rank, Host: host, Number: -1, Info: "test CPU"})
	}
	return Setup{
		Program: "arbench 1.2.3", Library: "0.1.0", Go: "go1.26.0 linux/amd64",
		Ranks: ranks, Devices: devices, Transport: "tcp", Reason: "best available on all ranks", Algorithm: "ring",
		SubChunk: 256 << 10, Depth: 4, Conns: 1, Mode: Throughput, MinBytes: 0, MaxBytes: 128 << 20, Factor: 4,
		Iterations: 20, WarmUp: 5, Check: true, Seed: 1, Units: ReportUnits,
	}
}

// sampleReport returns a report with one row for each special case.
func sampleReport(ranks int) *Report {
	r := NewReport(sampleSetup(ranks))
	r.StartTime, r.EndTime = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC), time.Date(2026, 1, 2, 3, 5, 6, 0, time.UTC)
	r.Args, r.Env = []string{"arbench", "-J", "r.json"}, []string{"GOMAXPROCS=2"}
	add := func(collective Operation, size int, typ, op string, micros float64, wrong *int64) {
		measurement := func(micros float64) Measurement {
			alg := algorithmBandwidth(size, micros)
			return Measurement{Time: micros, AlgBW: alg, BusBW: alg * Bandwidth(collective.BusFactor(ranks)), NWrong: wrong}
		}
		r.Add(Result{
			Size: size, Count: size / 4, Type: typ, Op: op, Root: -1, OutOfPlace: measurement(micros), InPlace: measurement(micros / 2),
			Iterations: 20, Collective: string(collective), Ranks: ranks, Transport: "tcp", Algorithm: "ring", Mode: Throughput,
			Quantiles: Quantiles{Min: micros / 4, P50: micros / 2, P95: micros, P99: micros, Max: 2 * micros},
			Checked:   int64(size) / 2,
		})
	}
	none, some := int64(0), int64(7)
	add(AllReduce, 0, "float32", "sum", 31.25, &none)
	add(AllReduce, 4096, "float32", "sum", 101.5, &none)
	add(AllReduce, 1<<20, "bfloat16", "prod", 812.345, &some)
	add(AllReduce, 128<<20, "float32", "sum", 123456.7, nil)
	add(Barrier, 0, "none", "none", 44, nil)
	return r
}

func formatTable(r *Report, width int) []byte {
	var out bytes.Buffer
	table := NewTable(&out, width)
	table.Header(r.Config)
	last := ""
	for _, row := range r.Results {
		if row.Collective != last {
			table.Title(Operation(row.Collective))
			last = row.Collective
		}
		table.Row(row)
	}
	table.Footer(r)
	return out.Bytes()
}

func TestTable(t *testing.T) {
	checkGolden(t, "table.txt", formatTable(sampleReport(4), 0))
	checkGolden(t, "table1.txt", formatTable(sampleReport(1), 0))
}

// withPercentiles adds the listed percentiles to r.
func withPercentiles(r *Report, list ...Percentile) *Report {
	r.Config.Percentiles = list
	for i := range r.Results {
		r.Results[i].Percentiles = percentilesOf([]float64{12345.6, 7, 8.25}, list)
	}
	return r
}

// TestNarrowTable checks that lines fit the terminal and that the essential columns remain.
func TestNarrowTable(t *testing.T) {
	checkGolden(t, "table80.txt", formatTable(sampleReport(4), 80))
	checkGolden(t, "percentiles80.txt", formatTable(withPercentiles(sampleReport(4), DefaultPercentiles()...), 80))
	full := formatTable(withPercentiles(sampleReport(4), DefaultPercentiles()...), 0)
	for width := 60; width < 200; width++ {
		for name, r := range map[string]*Report{"plain": sampleReport(4),
			"percentiles": withPercentiles(sampleReport(4), "p50", "max")} {
			text := string(formatTable(r, width))
			for line := range strings.Lines(text) {
				if n := len(strings.TrimSuffix(line, "\n")); n > width {
					t.Errorf("%s, width %d: line has %d characters:\n%s", name, width, n, line)
				}
			}
			for _, column := range []string{"size", "time", "busbw", "#wrong"} {
				if !strings.Contains(text, column) {
					t.Errorf("%s, width %d: missing column %s", name, width, column)
				}
			}
		}
	}
	if wide := formatTable(withPercentiles(sampleReport(4), DefaultPercentiles()...), 200); !bytes.Equal(wide, full) {
		t.Errorf("table on a wide terminal differs from the full table:\n%s", wide)
	}
}

// TestTableColumns checks that rows have the 13 fields that nccl-tests parsers expect.
func TestTableColumns(t *testing.T) {
	for line := range strings.Lines(string(formatTable(sampleReport(4), 0))) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		if n := len(strings.Fields(line)); n != 13 {
			t.Errorf("%d columns in %q, want 13", n, line)
		}
	}
}

func TestTableReportsFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip("no /dev/full here")
	}
	defer full.Close()
	table := NewTable(full, 0)
	table.Row(Result{})
	assert.Error(t, table.Err(), "want an error for a full disk")
}

func TestJSON(t *testing.T) {
	for name, ranks := range map[string]int{"report.json": 4, "report1.json": 1} {
		var out bytes.Buffer
		require.NoError(t, WriteJSON(&out, sampleReport(ranks)))
		checkGolden(t, name, out.Bytes())
		var back Report
		require.NoError(t, json.Unmarshal(out.Bytes(), &back))
		var again bytes.Buffer
		if err := WriteJSON(&again, &back); err != nil || !bytes.Equal(out.Bytes(), again.Bytes()) {
			t.Errorf("%s does not round-trip: %v\n%s", name, err, again.Bytes())
		}
	}
}

// TestJSONNames checks the keys that scripts rely on.
func TestJSONNames(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, WriteJSON(&out, sampleReport(2)))
	var doc map[string]any
	require.NoError(t, json.Unmarshal(out.Bytes(), &doc))
	assert.Subset(t, doc, []string{"schema_version", "start_time", "end_time", "args", "env",
		"config", "results", "average_bus_bandwidth", "out_of_bounds", "errors"})
	config := doc["config"].(map[string]any)
	assert.Subset(t, config,
		[]string{"minimum_bytes", "maximum_bytes", "step_factor", "iterations", "warmup_iters", "validation", "devices"})
	assert.Subset(t, config["devices"].([]any)[0], []string{"rank", "pid", "hostname", "device", "device_hex", "device_info"})
	row := doc["results"].([]any)[1].(map[string]any)
	assert.Subset(t, row, []string{"size", "count", "type", "redop", "root", "out_of_place", "in_place", "actual_iterations",
		"collective", "ranks", "transport", "algorithm", "mode", "min_us", "p50_us", "p95_us", "p99_us", "max_us"})
	assert.Subset(t, row["in_place"].(map[string]any), []string{"time", "alg_bw", "bus_bw", "nwrong"})
	assert.Subset(t, doc["average_bus_bandwidth"].(map[string]any), []string{"bandwidth", "okay"})
}

func TestCSV(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, WriteCSV(&out, sampleReport(4)))
	checkGolden(t, "report.csv", out.Bytes())
	out.Reset()
	require.NoError(t, WriteCSV(&out, withPercentiles(sampleReport(4), "p99.9", "max")))
	if first, _, _ := strings.Cut(out.String(), "\n"); !strings.HasSuffix(first, ",max_us,p99.9_us") ||
		strings.Count(out.String(), ",12345.6\n") != 5 {
		t.Errorf("with percentiles:\n%s", out.String())
	}
}

func TestReportTotals(t *testing.T) {
	r := sampleReport(4)
	if r.OutOfBounds.Count != 14 || r.OutOfBounds.Okay {
		t.Errorf("out of bounds: %+v, want a count of 14", r.OutOfBounds)
	}
	assert.EqualValues(t, (4096+1<<20+128<<20)/2, r.Checked())
	low := r.Results[3].OutOfPlace.BusBW
	assert.Equal(t, low, r.LargestBusBW(), "bus bandwidth at the largest size")
	if !r.Require(low) || r.Require(low+0.001) || r.AverageBusBandwidth.Okay {
		t.Error("Require must accept the measured bandwidth and reject a higher one")
	}
	if sampleReport(1).Require(0.001) {
		t.Error("Require succeeded for one rank, whose bus bandwidth is undefined")
	}
}

func TestFormatNumber(t *testing.T) {
	for v, want := range map[float64]string{0: "0.00", 1.006: "1.01", 123.456: "123.46",
		1234.56: "1234.6", 123456: "123456", 1234567: "1.2e+06"} {
		assert.Equal(t, want, formatNumber(v, 6), v)
	}
}

// TestLargestPerSeries checks that LargestBusBW considers the largest size of each series, since
// collectives round sizes differently.
func TestLargestPerSeries(t *testing.T) {
	row := func(collective string, size int, bw Bandwidth) Result {
		return Result{Collective: collective, Size: size, OutOfPlace: Measurement{BusBW: bw}, InPlace: Measurement{BusBW: bw}}
	}
	r := Report{Results: []Result{row("allreduce", 10, 1), row("allreduce", 64, 9),
		row("reducescatter", 10, 1), row("reducescatter", 60, 2), row("barrier", 0, 0)}}
	assert.EqualValues(t, 2, r.LargestBusBW())
	if r.Require(5) || !r.Require(2) {
		t.Error("Require is inconsistent with LargestBusBW")
	}
}

func TestExactIterations(t *testing.T) {
	c := Config{Iterations: 7, WarmUp: 3, Exact: true}
	big := &point{payloadBytes: 1 << 30}
	if timed, warmUp := c.iterations(big); timed != 7 || warmUp != 3 {
		t.Errorf("iterations = %d, %d; want 7, 3", timed, warmUp)
	}
	c.Exact = false
	if timed, _ := c.iterations(big); timed >= 7 {
		t.Errorf("%d iterations at 1 GiB, want fewer than 7", timed)
	}
}
