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

	"github.com/ringo-ccl/ringo/internal/test/testenv"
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
		Program:    "arbench 1.2.3",
		Library:    "0.1.0",
		Go:         "go1.26.0 linux/amd64",
		Ranks:      ranks,
		Devices:    devices,
		Transport:  "tcp",
		Reason:     "best available on all ranks",
		Algorithm:  "ring",
		SubChunk:   256 << 10,
		Depth:      4,
		Conns:      1,
		Mode:       Throughput,
		MinBytes:   0,
		MaxBytes:   128 << 20,
		Factor:     4,
		Iterations: 20,
		WarmUp:     5,
		Check:      true,
		Seed:       1,
	}
}

// sampleRow describes a row of sampleReport.
type sampleRow struct {
	operation Operation
	size      int
	typ, op   string
	micros    float64 // out of place; in place takes half as long
	wrong     *int64  // in each placement
}

func (s sampleRow) result(ranks int) Result {
	measurement := func(micros float64) Measurement {
		algBW := algorithmBandwidth(s.size, micros)
		return Measurement{Time: micros, AlgBW: algBW, BusBW: algBW * Bandwidth(s.operation.BusFactor(ranks)), NWrong: s.wrong}
	}
	return Result{
		Size:       s.size,
		Count:      s.size / 4,
		Type:       s.typ,
		Op:         s.op,
		Root:       -1,
		OutOfPlace: measurement(s.micros),
		InPlace:    measurement(s.micros / 2),
		Iterations: 20,
		Collective: string(s.operation),
		Ranks:      ranks,
		Transport:  "tcp",
		Algorithm:  "ring",
		Conns:      1 + min(s.size>>20, 3),
		Mode:       Throughput,
		Quantiles:  Quantiles{Min: s.micros / 4, P50: s.micros / 2, P95: s.micros, P99: s.micros, Max: 2 * s.micros},
		Checked:    int64(s.size) / 2,
	}
}

// sampleReport returns a report with one row for each special case.
func sampleReport(ranks int) *Report {
	r := NewReport(sampleSetup(ranks))
	r.StartTime = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	r.EndTime = time.Date(2026, 1, 2, 3, 5, 6, 0, time.UTC)
	r.Args = []string{"arbench", "-J", "r.json"}
	r.Env = []string{"GOMAXPROCS=2"}

	none, some := int64(0), int64(7)
	rows := []sampleRow{
		{operation: AllReduce, size: 0, typ: "float32", op: "sum", micros: 31.25, wrong: &none},
		{operation: AllReduce, size: 4096, typ: "float32", op: "sum", micros: 101.5, wrong: &none},
		{operation: AllReduce, size: 1 << 20, typ: "bfloat16", op: "prod", micros: 812.345, wrong: &some},
		{operation: AllReduce, size: 128 << 20, typ: "float32", op: "sum", micros: 123456.7}, // not validated
		{operation: Barrier, typ: "none", op: "none", micros: 44},
	}
	for _, row := range rows {
		r.Add(row.result(ranks))
	}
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

// dataRows returns the fields of each line of a table that is not a comment.
func dataRows(table string) [][]string {
	var rows [][]string
	for line := range strings.Lines(table) {
		if !strings.HasPrefix(line, "#") {
			rows = append(rows, strings.Fields(line))
		}
	}
	return rows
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
	plain := sampleReport(4)
	twoPercentiles := withPercentiles(sampleReport(4), "p50", "max")
	fourPercentiles := withPercentiles(sampleReport(4), DefaultPercentiles()...)
	checkGolden(t, "table80.txt", formatTable(plain, 80))
	checkGolden(t, "percentiles80.txt", formatTable(fourPercentiles, 80))

	for width := 60; width < 200; width++ {
		assertTableFits(t, plain, width)
		assertTableFits(t, twoPercentiles, width)
	}

	full := string(formatTable(fourPercentiles, 0))
	assert.Equal(t, full, string(formatTable(fourPercentiles, 200)), "a wide terminal must show the full table")
}

func assertTableFits(t *testing.T, r *Report, width int) {
	t.Helper()
	text := string(formatTable(r, width))
	for line := range strings.SplitSeq(text, "\n") {
		assert.LessOrEqual(t, len(line), width, line)
	}
	for _, column := range []string{"size", "time", "busbw", "#wrong"} {
		assert.Contains(t, text, column, "width %d", width)
	}
}

// TestTableColumns checks that rows have the 13 fields that nccl-tests parsers expect.
func TestTableColumns(t *testing.T) {
	for _, fields := range dataRows(string(formatTable(sampleReport(4), 0))) {
		assert.Len(t, fields, 13)
	}
}

func TestTableReportsFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		testenv.Missing(t, "/dev/full", err)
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

		var decoded Report
		require.NoError(t, json.Unmarshal(out.Bytes(), &decoded))
		var again bytes.Buffer
		require.NoError(t, WriteJSON(&again, &decoded))
		assert.Equal(t, out.String(), again.String(), "%s does not round-trip", name)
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
	header, _, _ := strings.Cut(out.String(), "\n")
	assert.True(t, strings.HasSuffix(header, ",max_us,p99.9_us"), "max is a fixed column, so only p99.9 is added: %s", header)
	assert.Equal(t, 5, strings.Count(out.String(), ",12345.6\n"), "each row must end with p99.9:\n%s", out.String())
}

func TestReportTotals(t *testing.T) {
	r := sampleReport(4)
	// Of the rows of sampleReport, one has 7 wrong elements in each placement, and each counts half
	// of its size as checked.
	assert.Equal(t, OutOfBounds{Count: 2 * 7, Okay: false}, r.OutOfBounds)
	assert.EqualValues(t, (4096+1<<20+128<<20)/2, r.Checked())

	lowest := r.Results[3].OutOfPlace.BusBW // of the 128M row, which is slower than the bfloat16 one
	assert.Equal(t, lowest, r.LargestBusBW(), "bus bandwidth at the largest size")
	assert.True(t, r.Require(lowest))
	assert.False(t, r.Require(lowest+0.001))
	assert.False(t, r.AverageBusBandwidth.Okay)

	assert.False(t, sampleReport(1).Require(0.001), "the bus bandwidth of one rank is undefined")
}

func TestFormatNumber(t *testing.T) {
	cases := map[float64]string{0: "0.00", 1.006: "1.01", 123.456: "123.46", 1234.56: "1234.6", 123456: "123456", 1234567: "1.2e+06"}
	for v, want := range cases {
		assert.Equal(t, want, formatNumber(v, 6), v)
	}
}

func TestFormatsKeepDigitsOfSlowLink(t *testing.T) {
	assert.Equal(t, "0.0229", Bandwidth(0.02292).String())
	assert.Equal(t, "11712345", formatTime(11_712_345))
}

// TestLargestPerSeries checks that LargestBusBW considers the largest size of each series, since
// collectives round sizes differently.
func TestLargestPerSeries(t *testing.T) {
	row := func(collective string, size int, bw Bandwidth) Result {
		return Result{Collective: collective, Size: size, OutOfPlace: Measurement{BusBW: bw}, InPlace: Measurement{BusBW: bw}}
	}
	r := Report{Results: []Result{
		row("allreduce", 10, 1),
		row("allreduce", 64, 9),
		row("reducescatter", 10, 1),
		row("reducescatter", 60, 2),
		row("barrier", 0, 0),
	}}

	assert.EqualValues(t, 2, r.LargestBusBW())
	assert.False(t, r.Require(5))
	assert.True(t, r.Require(2))
}
