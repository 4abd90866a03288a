package bench

import (
	"encoding/json"
	"io"
	"math"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/internal/report/csvtext"
)

// WriteJSON writes r as one indented JSON document.
func WriteJSON(w io.Writer, r *Report) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	e.SetEscapeHTML(false)
	return e.Encode(r)
}

// csvHeader names the columns of WriteCSV.
var csvHeader = []string{
	"collective", "ranks", "transport", "algorithm", "mode", "size", "count", "type", "redop", "root", "iterations",
	"oop_time_us", "oop_algbw_gbps", "oop_busbw_gbps", "oop_wrong",
	"ip_time_us", "ip_algbw_gbps", "ip_busbw_gbps", "ip_wrong",
	"min_us", "p50_us", "p95_us", "p99_us", "max_us",
}

// WriteCSV writes a header line and one line per result, with any extra percentiles in the last
// columns. Bandwidths are in GB/s. Undefined values are empty.
func WriteCSV(w io.Writer, r *Report) error {
	header := slices.Clone(csvHeader)
	var extra []Percentile // not among the fixed columns
	for _, p := range r.Config.Percentiles {
		name := string(p) + "_us"
		if !slices.Contains(header, name) {
			header = append(header, name)
			extra = append(extra, p)
		}
	}

	rows := [][]string{header}
	for _, row := range r.Results {
		cells := csvRow(row)
		for _, p := range extra {
			cells = append(cells, csvNumber(row.Percentiles[p]))
		}
		rows = append(rows, cells)
	}
	return csvtext.Write(w, rows...)
}

// csvRow returns the cells of r under csvHeader.
func csvRow(r Result) []string {
	cells := []string{
		r.Collective, strconv.Itoa(r.Ranks), r.Transport, r.Algorithm, string(r.Mode),
		strconv.Itoa(r.Size), strconv.Itoa(r.Count), r.Type, r.Op, strconv.Itoa(r.Root), strconv.Itoa(r.Iterations),
	}
	for _, m := range []Measurement{r.OutOfPlace, r.InPlace} {
		cells = append(cells, csvNumber(m.Time), csvNumber(float64(m.AlgBW)), csvNumber(float64(m.BusBW)))
		if m.NWrong == nil {
			cells = append(cells, "")
		} else {
			cells = append(cells, strconv.FormatInt(*m.NWrong, 10))
		}
	}
	for _, v := range []float64{r.Min, r.P50, r.P95, r.P99, r.Max} {
		cells = append(cells, csvNumber(v))
	}
	return cells
}

func csvNumber(v float64) string {
	if math.IsNaN(v) {
		return ""
	}
	return strconv.FormatFloat(v, 'g', 6, 64)
}
