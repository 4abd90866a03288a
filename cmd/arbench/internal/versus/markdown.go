package versus

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

const legend = `A cell's ratio is the median over rounds of another library's time divided by Ringo's, for the
configuration with the lowest ratio. Below 1, Ringo is slower. Noise is the typical deviation of one
round from that median. Ringo is ahead (▲) if the 95% confidence interval lies above 1 for every
configuration, and behind (▼) if it lies below 1 for any. Intervals need at least 6 rounds.`

// awakeNote accompanies the figures if [workload.KeepsAwake] is true.
const awakeNote = "The benchmark keeps Go's runtime awake between measurements, as a program that computes between its calls does."

// quantizedNote precedes the figures of a comparison with --quantized.
const quantizedNote = `**Not like for like:** between hosts, Ringo's sums are quantized and approximate, whereas those of the other
libraries are not. "arbench --quantized" measures the error. The network's lower bound is that for the unquantized type.`

const firstCallsLegend = `The other figures omit the first call of a case and the warm-up. This table shows the median time of
the first call, and the most by which any of the omitted calls exceeded the later ones.`

// WriteMarkdown writes the summaries, the conditions, the cost of the first calls, a matrix of ratios and
// the details of every cell.
func (r *Results) WriteMarkdown(out io.Writer) error {
	w := bufio.NewWriter(out)
	tables := r.tables()

	fmt.Fprint(w, "## Summary\n")
	if r.config.Options.Precision == workload.Quantized {
		fmt.Fprintf(w, "\n%s\n", quantizedNote)
	}
	if reason := r.config.Network.describeOverloads(tables); reason != "" {
		fmt.Fprintf(w, "\n**No verdict:** %s\n", reason)
	}
	summarized := slices.DeleteFunc(slices.Clone(tables), func(t table) bool { return t.Summary.Cells == 0 })
	if len(summarized) > 0 {
		writeOverview(w, summarized)
		writeSummary(w, summarized)
		writeSpeedups(w, summarized)
	}
	r.writeSelected(w, tables)
	if workload.KeepsAwake {
		fmt.Fprintf(w, "\n%s\n", awakeNote)
	}
	fmt.Fprintf(w, "\n%s\n", legend)

	fmt.Fprint(w, "\n## Conditions\n\n")
	r.writeNotes(w, "- ", tables)
	r.writeSettings(w)

	fmt.Fprintf(w, "\n## First calls\n\n%s\n", firstCallsLegend)
	writeFirstCalls(w, r.firstCalls())

	fmt.Fprint(w, "\n## Operations\n")
	for _, data := range r.config.kindsOfData() {
		r.writeMatrix(w, tables, data)
	}

	fmt.Fprint(w, "\n## Details\n")
	for _, t := range tables {
		t.writeDetails(w)
		if t.Transport == Auto {
			t.writeLibraries(w)
		}
	}
	return w.Flush()
}

// writeSettings writes what distinguishes each peer configuration from the library's defaults.
func (r *Results) writeSettings(w io.Writer) {
	var rows []string
	for _, c := range r.contenders() {
		if !c.isPeer() {
			continue
		}
		row := formatRow(c.job.Transport, c.String(), formatCode(c.settings))
		if !slices.Contains(rows, row) {
			rows = append(rows, row)
		}
	}

	writeHeader(w, "transport", "library", "settings")
	fmt.Fprint(w, strings.Join(rows, ""))
}

// writeFirstCalls writes one row per job and configuration.
func writeFirstCalls(w io.Writer, list []firstCalls) {
	writeHeader(w, "job", "library", "first call µs", "first call relative to later ones", "longest delay µs", "in case")
	for _, f := range list {
		writeRow(w, f.Job.String(), f.Library, formatTime(f.Time), formatFactor(f.Factor),
			formatTime(f.LongestDelay.Value), f.LongestDelay.String())
	}
}

// conditionColumns names the entries that [table.conditions] returns.
var conditionColumns = []string{"job", "memory", "data", "distance"}

func (t table) conditions() []string {
	return []string{t.Job.String(), t.Memory, string(t.Data), cmp.Or(t.distance.Name, "-")}
}

// title joins the conditions of t.
func (t table) title() string {
	return strings.TrimSuffix(strings.Join(t.conditions(), ", "), ", -")
}

// Descriptions for readers who do not know the flags.
var (
	memoryLabels   = map[string]string{string(bench.Unregistered): "slices", string(bench.Registered): "`Alloc` buffers"}
	distanceLabels = map[string]string{near: "shared cache", far: "separate caches", single: "only one occurred"}
)

// writeOverview writes the main results, which are those with rewritten data, if there are any.
func writeOverview(w io.Writer, tables []table) {
	omitted := func(t table) bool { return t.Data != workload.Rewritten || t.Summary.Compared == 0 }
	tables = slices.DeleteFunc(slices.Clone(tables), omitted)
	if len(tables) == 0 {
		return
	}

	writeHeader(w, "rewritten data", "cache distance", "speed relative to the best other library", "95% interval",
		fmt.Sprint("cells below ", lossRatio))
	for _, t := range tables {
		s := t.Summary
		writeRow(w,
			fmt.Sprintf("%v, %s", t.Job, cmp.Or(memoryLabels[t.Memory], t.Memory)),
			cmp.Or(distanceLabels[t.distance.Name], "-"),
			fmt.Sprintf("**%.2f**", s.GeoMean),
			formatInterval(s.Low, s.High),
			fmt.Sprintf("%d of %d", s.Losses, s.Compared))
	}
}

// writeSummary writes one row of statistics per table.
func writeSummary(w io.Writer, tables []table) {
	statistics := []string{"geometric mean", fmt.Sprint("below ", lossRatio), "quartiles", "▲ / ▼", "rounds", "noise", "worst cells"}
	writeHeader(w, slices.Concat(conditionColumns, []string{"cells"}, statistics)...)

	for _, t := range tables {
		s := t.Summary
		row := append(t.conditions(), fmt.Sprintf("%d of %d", s.Compared, s.Cells))
		if s.Compared == 0 {
			writeRow(w, append(row, blanks(len(statistics))...)...)
			continue
		}

		noise := "-"
		if s.Rounds > 1 {
			noise = fmt.Sprintf("±%.0f%%", 100*s.Noise)
		}
		row = append(row,
			fmt.Sprintf("**%.2f**", s.GeoMean),
			fmt.Sprintf("%d (%.0f%%)", s.Losses, 100*float64(s.Losses)/float64(s.Compared)),
			fmt.Sprintf("%.2f–%.2f", s.LowerQuartile, s.UpperQuartile),
			fmt.Sprintf("%d / %d", s.Verdicts[ahead], s.Verdicts[behind]),
			fmt.Sprint(s.Rounds),
			noise,
			formatExtremes(s.Worst))
		writeRow(w, row...)
	}
}

func (t table) hasBaseline() bool {
	return slices.ContainsFunc(t.Cells, func(c cell) bool { return c.Speedup > 0 })
}

// writeSpeedups compares Ringo with the baseline, if there is one.
func writeSpeedups(w io.Writer, tables []table) {
	if !slices.ContainsFunc(tables, table.hasBaseline) {
		return
	}

	writeHeader(w, slices.Concat(conditionColumns, []string{"speedup over the baseline", "worst cells"})...)
	for _, t := range tables {
		s := t.Summary
		writeRow(w, append(t.conditions(), formatFactor(s.Speedup), formatExtremes(s.WorstSpeedup))...)
	}
}

// writeSelected writes the cells that the summaries omit.
func (r *Results) writeSelected(w io.Writer, tables []table) {
	if len(r.config.Selected) == 0 {
		return
	}

	columns := cellColumns{speedup: slices.ContainsFunc(tables, table.hasBaseline)}
	writeHeader(w, slices.Concat(conditionColumns, []string{"case"}, columns.header())...)
	for _, t := range tables {
		for _, c := range t.Cells {
			if slices.Contains(r.config.Selected, c.Case) {
				writeRow(w, slices.Concat(t.conditions(), []string{c.String()}, columns.row(c))...)
			}
		}
	}
}

// writeMatrix writes one row per operation and one column per table with the given data. Each entry
// lists the ratios at all sizes.
func (r *Results) writeMatrix(w io.Writer, tables []table, data workload.Data) {
	tables = slices.DeleteFunc(slices.Clone(tables), func(t table) bool { return t.Data != data })
	header := []string{"operation", "sizes"}
	for _, t := range tables {
		header = append(header, t.title())
	}
	writeHeader(w, header...)

	for _, operation := range workload.Operations() {
		elsewhere := func(k workload.Case) bool { return k.Operation != operation || k.Data != data }
		cases := slices.DeleteFunc(slices.Clone(r.config.Cases), elsewhere)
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

// verdictMarks holds the mark that follows a ratio. An undecided one has none.
var verdictMarks = map[string]string{ahead: "▲", behind: "▼"}

func (t table) formatRatio(k workload.Case) string {
	for _, c := range t.Cells {
		if c.Case == k && c.hasRatio() {
			return formatFactor(c.Ratios[0].Median) + verdictMarks[c.Verdict]
		}
	}
	return "-"
}

// writeDetails writes one row per cell.
func (t table) writeDetails(w io.Writer) {
	columns := cellColumns{
		speedup:    t.hasBaseline(),
		lowerBound: slices.ContainsFunc(t.Cells, func(c cell) bool { return c.LowerBound > 0 }),
	}
	writeHeader(w, append([]string{t.title()}, columns.header()...)...)
	for _, c := range t.Cells {
		writeRow(w, append([]string{c.String()}, columns.row(c)...)...)
	}
}

// cellColumns selects the optional columns of a table with one row per cell.
type cellColumns struct{ speedup, lowerBound bool }

func (columns cellColumns) header() []string {
	header := slices.Concat([]string{"Ringo µs"}, ratioColumns, []string{"verdict"})
	if columns.speedup {
		header = append(header, "speedup over the baseline")
	}
	if columns.lowerBound {
		header = append(header, "lower bound µs")
	}
	return header
}

// row describes c and the peer configuration that has the lowest ratio.
func (columns cellColumns) row(c cell) []string {
	comparison := blanks(len(ratioColumns) + 1)
	if len(c.Ratios) > 0 {
		comparison = append(c.Ratios[0].columns(), c.Verdict)
	}

	row := append([]string{formatTime(c.Time)}, comparison...)
	if columns.speedup {
		row = append(row, formatFactor(c.Speedup))
	}
	if columns.lowerBound {
		row = append(row, formatTime(c.LowerBound))
	}
	return row
}

// writeLibraries writes the lower bound, the result of every configuration, and the placement that they share.
func (t table) writeLibraries(w io.Writer) {
	writeHeader(w, "case", "library", "median", "fastest and slowest call", "time relative to Ringo", "share of the lower bound")
	for _, c := range t.Cells {
		if c.Time == 0 { // the conditions list the failure
			continue
		}
		if c.LowerBound > 0 {
			writeRow(w, c.String(), "*"+boundLabel+"*", formatDuration(c.LowerBound), "-", formatFactor(c.Share.Median), "-")
		}
		for _, q := range c.entries() {
			calls := fmt.Sprintf("%+.1f%% to %+.1f%%", 100*(q.Spread.Fastest/q.Time-1), 100*(q.Spread.Slowest/q.Time-1))
			relative := formatFactor(q.Median)
			if q.hasInterval() {
				relative += " (" + q.interval() + ")"
			}
			writeRow(w, c.String(), q.Peer, formatDuration(q.Time), calls, relative, q.Share.String())
		}
	}

	fmt.Fprintln(w)
	for rank, l := range t.Placement {
		fmt.Fprintf(w, "- rank %d: %v\n", rank, l)
	}
}

// ratioColumns names the entries that [ratio.columns] returns.
var ratioColumns = []string{"other µs", "other library", "ratio", "interval"}

func (q ratio) columns() []string {
	return []string{formatTime(q.Time), q.Peer, formatFactor(q.Median), q.interval()}
}

func (q ratio) interval() string { return formatInterval(q.Low, q.High) }

// formatInterval formats the confidence interval of a ratio, whose limits are 0 if there is none.
func formatInterval(low, high float64) string {
	if high == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f–%.2f", low, high)
}

func (s share) String() string {
	switch {
	case s.Median == 0:
		return "-"
	case s.High == 0:
		return fmt.Sprintf("%.1f%%", 100*s.Median)
	}
	return fmt.Sprintf("%.1f%% (%.1f–%.1f)", 100*s.Median, 100*s.Low, 100*s.High)
}

func formatSize(k workload.Case) string {
	if !k.Sized() {
		return "-"
	}
	return bench.FormatSize(k.Bytes)
}

func formatExtremes(list []extreme) string {
	if len(list) == 0 {
		return "-"
	}

	var entries []string
	for _, x := range list {
		entries = append(entries, fmt.Sprintf("%.2f %v", x.Value, x.Case))
	}
	return strings.Join(entries, ", ")
}

func formatFactor(x float64) string {
	if x == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f", x)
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

// timeUnit returns a unit that suits a time in microseconds, and its length in microseconds.
func timeUnit(us float64) (name string, length float64) {
	switch {
	case us >= 1e6:
		return "s", 1e6
	case us >= 1e3:
		return "ms", 1e3
	}
	return "µs", 1
}

func formatDuration(us float64) string {
	unit, length := timeUnit(us)
	return fmt.Sprintf("%.2f %s", us/length, unit)
}

func formatCode(text string) string {
	if text == "" {
		return "-"
	}
	return "`" + text + "`"
}

func blanks(n int) []string { return slices.Repeat([]string{"-"}, n) }

func writeHeader(w io.Writer, columns ...string) {
	fmt.Fprintln(w)
	writeRow(w, columns...)
	fmt.Fprintln(w, strings.Repeat("|---", len(columns))+"|")
}

func writeRow(w io.Writer, columns ...string) { fmt.Fprint(w, formatRow(columns...)) }

func formatRow(columns ...string) string { return "| " + strings.Join(columns, " | ") + " |\n" }
