package versus

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

func (r *Results) description() string {
	o := r.config.Options
	memory := "host"
	if r.config.GPU {
		memory = "GPU"
	}
	s := fmt.Sprintf("%s in %s memory, %s mode, up to %d iterations or %v per case", o.Type, memory, o.Mode, o.Iterations, o.Budget)
	if o.Rewrite {
		s += ", input rewritten and result read in each iteration"
	}
	return s
}

func (r *Results) versions() map[string]string {
	versions := map[string]string{}
	for _, c := range r.contenders() {
		if c.version != "" {
			versions[c.library] = c.version
		}
	}
	return versions
}

func (r *Results) failures() []string {
	var list []string
	for _, c := range r.contenders() {
		list = append(list, c.failures...)
	}
	return append(list, r.refusals()...)
}

// writeNotes writes the versions, missing peers and failures, one per line.
func (r *Results) writeNotes(w io.Writer, prefix string) {
	versions := r.versions()
	for _, library := range slices.Sorted(maps.Keys(versions)) {
		fmt.Fprintf(w, "%s%s: %s\n", prefix, library, versions[library])
	}
	if len(r.config.Missing) > 0 {
		fmt.Fprintf(w, "%snot installed (see bench/peers/README.md): %s\n", prefix, strings.Join(r.config.Missing, ", "))
	}
	for _, line := range r.failures() {
		fmt.Fprintf(w, "%sfailed: %s\n", prefix, line)
	}
}

// WriteCSV writes the raw samples, with versions and failures as comment lines.
func (r *Results) WriteCSV(out io.Writer) error {
	w := bufio.NewWriter(out)
	fmt.Fprintln(w, "round,transport,ranks,library,config,operation,bytes,"+workload.ResultColumns)
	r.writeNotes(w, "# ")

	for _, c := range r.contenders() {
		for _, k := range c.cases {
			for _, round := range slices.Sorted(maps.Keys(c.samples[k])) {
				fmt.Fprintf(w, "%d,%s,%d,%s,%s,%s,%d,%v\n",
					round, c.job.Transport, c.job.Ranks, c.library, c.config, k.Operation, k.Bytes, c.samples[k][round])
			}
		}
	}
	return w.Flush()
}

// WriteJSON writes the comparison with every peer configuration.
func (r *Results) WriteJSON(w io.Writer) error {
	report := struct {
		Measured string            `json:"measured"`
		Rounds   int               `json:"rounds"`
		Versions map[string]string `json:"versions"`
		Missing  []string          `json:"missing,omitempty"`
		Failed   []string          `json:"failed,omitempty"`
		Tables   []table           `json:"tables"`
	}{
		Measured: r.description(),
		Rounds:   r.rounds,
		Versions: r.versions(),
		Missing:  r.config.Missing,
		Failed:   r.failures(),
		Tables:   r.tables(),
	}

	e := json.NewEncoder(w)
	e.SetIndent("", " ")
	return e.Encode(report)
}

const legend = `A ratio is the median over rounds of a peer's time divided by Ringo's, for the peer configuration
with the lowest ratio. Ringo is ahead (▲) if the 95% confidence interval lies above 1 for every
peer, and behind (▼) if it lies below 1 for any. Intervals need at least 6 rounds.`

// WriteMarkdown writes a summary, a matrix of ratios and the details of every cell.
func (r *Results) WriteMarkdown(out io.Writer) error {
	w := bufio.NewWriter(out)
	tables := r.tables()

	fmt.Fprintf(w, "## Summary\n\n%s; rounds: %d; CPUs: %d.\n\n", r.description(), r.rounds, runtime.NumCPU())
	r.writeNotes(w, "- ")
	fmt.Fprintf(w, "\n%s\n", legend)
	writeSummary(w, tables)
	r.writeMatrix(w, tables)

	fmt.Fprint(w, "\n## Details\n")
	for _, t := range tables {
		t.writeDetails(w)
		if t.Transport == Auto {
			t.writePeers(w)
		}
	}
	return w.Flush()
}

// writeSummary writes one row of statistics per table.
func writeSummary(w io.Writer, tables []table) {
	writeHeader(w, "", "cells", "minimum", "geometric mean", ahead, undecided, behind)
	for _, t := range tables {
		lowest, mean := "-", "-"
		if t.Compared > 0 {
			lowest = fmt.Sprintf("%.2f (%v)", t.Min, t.MinCase)
			mean = fmt.Sprintf("%.2f", t.GeoMean)
		}
		fmt.Fprintf(w, "| %s | %d of %d | %s | %s | %d | %d | %d |\n",
			t.title(), t.Compared, len(t.Cells), lowest, mean, t.Verdicts[ahead], t.Verdicts[undecided], t.Verdicts[behind])
	}
}

// writeMatrix writes one row per operation and one column per table. Each entry lists the ratios at
// all sizes.
func (r *Results) writeMatrix(w io.Writer, tables []table) {
	header := []string{"operation", "sizes"}
	for _, t := range tables {
		header = append(header, t.title())
	}
	writeHeader(w, header...)

	for _, operation := range workload.Operations() {
		cases := slices.DeleteFunc(slices.Clone(r.config.Cases), func(k workload.Case) bool { return k.Operation != operation })
		if len(cases) == 0 {
			continue
		}
		row := []string{operation, joinCases(cases, formatSize)}
		for _, t := range tables {
			row = append(row, joinCases(cases, t.formatRatio))
		}
		writeRow(w, row...)
	}
}

// joinCases formats each case and separates the results with slashes.
func joinCases(cases []workload.Case, format func(workload.Case) string) string {
	var entries []string
	for _, k := range cases {
		entries = append(entries, format(k))
	}
	return strings.Join(entries, " / ")
}

func formatSize(k workload.Case) string {
	if !k.Sized() {
		return "-"
	}
	return bench.FormatSize(k.Bytes)
}

func (t table) title() string { return fmt.Sprintf("%v, %s", t.Job, t.Memory) }

// verdictMarks holds the mark that follows a ratio. An undecided one has none.
var verdictMarks = map[string]string{ahead: "▲", behind: "▼"}

func (t table) formatRatio(k workload.Case) string {
	for _, c := range t.Cells {
		if c.Case == k && len(c.Ratios) > 0 {
			return fmt.Sprintf("%.2f%s", c.Ratios[0].Median, verdictMarks[c.Verdict])
		}
	}
	return "-"
}

// writeDetails writes one row per cell, with the peer configuration that has the lowest ratio.
func (t table) writeDetails(w io.Writer) {
	hasLowerBound := slices.ContainsFunc(t.Cells, func(c cell) bool { return c.LowerBound > 0 })
	header := []string{t.title(), "Ringo µs", "peer µs", "peer", "ratio", "interval", "verdict"}
	if hasLowerBound {
		header = append(header, "lower bound µs")
	}
	writeHeader(w, header...)

	for _, c := range t.Cells {
		row := []string{c.String(), formatTime(c.Time)}
		if len(c.Ratios) > 0 {
			row = append(row, c.Ratios[0].columns()...)
			row = append(row, c.Verdict)
		} else {
			row = append(row, "-", "-", "-", "-", "-")
		}
		if hasLowerBound {
			row = append(row, formatTime(c.LowerBound))
		}
		writeRow(w, row...)
	}
}

// writePeers writes the result of every peer configuration and the placement that they share.
func (t table) writePeers(w io.Writer) {
	writeHeader(w, "all peers", "peer µs", "peer", "ratio", "interval")
	for _, c := range t.Cells {
		for _, q := range c.Ratios {
			writeRow(w, append([]string{c.String()}, q.columns()...)...)
		}
	}

	fmt.Fprintln(w)
	for rank, l := range t.Placement {
		fmt.Fprintf(w, "- rank %d: %v\n", rank, l)
	}
}

// columns returns the entries under "peer µs", "peer", "ratio" and "interval".
func (q ratio) columns() []string {
	interval := "-"
	if q.hasInterval() {
		interval = fmt.Sprintf("%.2f–%.2f", q.Low, q.High)
	}
	return []string{formatTime(q.Time), q.Peer, fmt.Sprintf("%.2f", q.Median), interval}
}

func formatTime(us float64) string {
	switch {
	case us == 0:
		return "-"
	case us < 100:
		return fmt.Sprintf("%.3g", us)
	}
	return fmt.Sprintf("%.0f", us)
}

func writeHeader(w io.Writer, columns ...string) {
	fmt.Fprintln(w)
	writeRow(w, columns...)
	fmt.Fprintln(w, strings.Repeat("|---", len(columns))+"|")
}

func writeRow(w io.Writer, columns ...string) {
	fmt.Fprintf(w, "| %s |\n", strings.Join(columns, " | "))
}
