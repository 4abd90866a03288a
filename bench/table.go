package bench

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/report/plural"
)

// Table prints results incrementally in the nccl-tests format.
type Table struct {
	w       io.Writer
	width   int
	err     error // first write error
	columns []column
	series  string // type and operator last printed above the rows
}

// NewTable returns a Table that writes to w. If width is nonzero, the table drops columns and wraps
// comments to fit that many characters.
func NewTable(w io.Writer, width int) *Table { return &Table{w: w, width: width} }

// Err returns the first write error.
func (t *Table) Err() error { return t.err }

func (t *Table) printf(format string, args ...any) {
	if t.err == nil {
		_, t.err = fmt.Fprintf(t.w, format, args...)
	}
}

// printComment prints a "#" line, wrapped to the table width.
func (t *Table) printComment(format string, args ...any) {
	t.printf("%s\n", WrapLine("# "+fmt.Sprintf(format, args...), "#   ", t.width))
}

// Header prints the configuration. It must be called before Title and Row.
func (t *Table) Header(s Setup) {
	t.columns = fitColumns(columnsFor(s), t.width, s.MaxBytes)
	t.printComment("%s (ringo %s, %s)", s.Program, s.Library, s.Go)
	t.printComment("ranks: %d (%s)", s.Ranks, RanksPerHost(s.Devices))
	t.printComment("transport: %s (%s)", s.Transport, s.Reason)
	if s.Interface != "" {
		t.printComment("network: %s", s.Interface)
	}
	t.printComment("algorithm: %s, sub-chunk %s, depth %d, %s per peer",
		s.Algorithm, FormatSize(s.SubChunk), s.Depth, plural.Count(s.Conns, "connection"))
	t.printComment("mode: %s (%s); time: mean per iteration, slowest rank", s.Mode, s.Mode.describe())
	t.printComment("iters: %d%s, warmup iters: %d, validation: %s, seed: %d",
		s.Iterations, scalingNote(s), s.WarmUp, ifElse(s.Check, "on", "off"), s.Seed)
	t.printComment("units: size in bytes (K, M, G are binary), time in us, 1 GB/s = 10^9 bytes/s")
	t.printComment("busbw = algbw x 2(P-1)/P for allreduce, x 1 for broadcast, reduce and scan, else x (P-1)/P")
}

// scalingNote returns a remark for the header if iteration counts are scaled down in this run.
func scalingNote(s Setup) string {
	if s.MaxBytes <= fullIterationsUpTo || s.Exact {
		return ""
	}
	return " (fewer above " + FormatSize(fullIterationsUpTo) + ")"
}

// Title prints the name of an operation and the column headings.
func (t *Table) Title(o Operation) {
	t.series = ""
	t.printf("#\n# Collective test starting: %s\n", o)
	d := o.definition()
	if d.note != "" {
		t.printComment("%s", d.note)
	}
	if !d.hasInPlaceVariant() {
		t.printComment("This collective has no in-place variant; both runs use separate buffers.")
	}
	t.printf("#\n")
	t.printHeading(t.groups())
	t.printHeading(func(c column) string { return c.name })
	t.printHeading(func(c column) string { return c.unit })
}

// printHeading prints a line above the columns.
func (t *Table) printHeading(text func(column) string) {
	var line strings.Builder
	for _, c := range t.columns {
		fmt.Fprintf(&line, "%*s", c.width, text(c))
	}
	t.printf("#%s\n", strings.TrimRight(line.String(), " ")[1:])
}

// groups returns a function that, called for each column in order, yields that column's slice of
// the centered group heading.
func (t *Table) groups() func(column) string {
	width, at := map[string]int{}, map[string]int{}
	for _, c := range t.columns {
		width[c.group] += c.width
	}
	return func(c column) string {
		all, from := width[c.group], at[c.group]
		at[c.group] += c.width
		name := c.group
		if len(name) >= all {
			name = "oop" // as in the CSV file
		}
		return fmt.Sprintf("%-*s", all, fmt.Sprintf("%*s", (all+len(name))/2, name))[from:at[c.group]]
	}
}

// Row prints one result.
func (t *Table) Row(r Result) {
	if series := r.Type + " " + r.Op; series != t.series && r.Type != "none" && !t.hasColumn("redop") {
		t.series = series
		t.printf("# %s\n", series)
	}
	for i, c := range t.columns {
		cell := c.cell(&r)
		if i > 0 {
			cell = " " + cell // separates a cell that fills its column, such as complex128
		}
		t.printf("%*s", c.width, cell)
	}
	t.printf("\n")
}

// Footer prints the summary.
func (t *Table) Footer(r *Report) {
	if a := r.Algorithms(); a != "" {
		t.printComment("Algorithms           : %s", a)
	}
	t.printComment("Checked elements     : %d", r.Checked())
	t.printComment("Out of bounds values : %d %s", r.OutOfBounds.Count, ifElse(r.OutOfBounds.Okay, "OK", "FAILED"))
	t.printComment("Avg bus bandwidth    : %s", r.AverageBusBandwidth.Bandwidth)
	t.printStages(r)
}

// Algorithms summarizes the algorithms used for each collective and the sizes at which they change.
func (r *Report) Algorithms() string {
	var parts []string
	var last Result
	for _, x := range r.Results {
		if x.Algorithm == "" || x.Algorithm == last.Algorithm && x.Collective == last.Collective {
			continue
		}
		part := x.Algorithm
		if x.Collective != last.Collective {
			part = x.Collective + " " + part
		} else {
			part += " from " + FormatSize(x.Size)
		}
		parts, last = append(parts, part), x
	}
	return strings.Join(parts, ", ")
}

// RanksPerHost formats the rank count of each host, ordered by lowest rank.
func RanksPerHost(devices []Device) string {
	var order []string
	count := map[string]int{}
	for _, d := range devices {
		h := d.Host
		if count[h] == 0 {
			order = append(order, h)
		}
		count[h]++
	}
	for i, h := range order {
		order[i] = fmt.Sprintf("%d on %s", count[h], h)
	}
	return strings.Join(order, ", ")
}

func ifElse(on bool, yes, no string) string {
	if on {
		return yes
	}
	return no
}

// column is one column of the table.
type column struct {
	name, unit string
	group      string // heading shared with adjacent columns
	width      int    // including the leading space
	cell       func(r *Result) string
}

// Column group headings.
const (
	outOfPlace = "out-of-place"
	inPlace    = "in-place"
)

// columnsFor returns the nccl-tests columns followed by the percentiles that s requests.
func columnsFor(s Setup) []column {
	list := []column{
		{name: "size", unit: "(B)", width: 13, cell: func(r *Result) string { return strconv.Itoa(r.Size) }},
		{name: "count", unit: "(elements)", width: 14, cell: func(r *Result) string { return strconv.Itoa(r.Count) }},
		{name: "type", width: 10, cell: func(r *Result) string { return r.Type }},
		{name: "redop", width: 8, cell: func(r *Result) string { return r.Op }},
		{name: "root", width: 8, cell: func(r *Result) string { return strconv.Itoa(r.Root) }},
	}
	for _, half := range []struct {
		group string
		get   func(r *Result) Measurement
	}{
		{outOfPlace, func(r *Result) Measurement { return r.OutOfPlace }},
		{inPlace, func(r *Result) Measurement { return r.InPlace }},
	} {
		list = append(list,
			column{name: "time", unit: "(us)", group: half.group, width: 9,
				cell: func(r *Result) string { return formatNumber(half.get(r).Time, 7) }},
			column{name: "algbw", unit: "(GB/s)", group: half.group, width: 8,
				cell: func(r *Result) string { return half.get(r).AlgBW.String() }},
			column{name: "busbw", unit: "(GB/s)", group: half.group, width: 8,
				cell: func(r *Result) string { return half.get(r).BusBW.String() }},
			column{name: "#wrong", group: half.group, width: 8, cell: func(r *Result) string { return half.get(r).wrongText() }})
	}
	for _, p := range s.Percentiles {
		list = append(list,
			column{name: string(p), unit: "(us)", group: inPlace, width: 9,
				cell: func(r *Result) string { return formatNumber(r.Percentiles[p], 7) }})
	}
	return list
}

func (m Measurement) wrongText() string {
	if m.NWrong == nil {
		return "N/A"
	}
	return fmt.Sprint(*m.NWrong)
}

// optionalColumns lists the columns to drop on a narrow terminal, in order. If the operator column
// is dropped, Row prints the type and operator above each series.
var optionalColumns = []column{
	{name: "root"}, {name: "count"}, {name: "algbw", group: outOfPlace}, {name: "algbw", group: inPlace},
	{name: "redop"}, {name: "type"}, {name: "busbw", group: outOfPlace}, {name: "time", group: outOfPlace},
}

// fitColumns shrinks the size column to fit largest, then drops optional columns until the table is
// at most width characters wide.
func fitColumns(list []column, width, largest int) []column {
	if width == 0 || totalWidth(list) <= width {
		return list
	}
	list[0].width = max(len("# size"), len(strconv.Itoa(largest)))
	for _, x := range optionalColumns {
		if totalWidth(list) <= width {
			break
		}
		list = without(list, x)
	}
	return list
}

func totalWidth(list []column) (n int) {
	for _, c := range list {
		n += c.width
	}
	return n
}

func without(list []column, x column) (rest []column) {
	for _, c := range list {
		if c.name != x.name || c.group != x.group {
			rest = append(rest, c)
		}
	}
	return rest
}

// hasColumn reports whether the table includes the named column.
func (t *Table) hasColumn(name string) bool {
	return slices.ContainsFunc(t.columns, func(c column) bool { return c.name == name })
}

// WrapLine wraps line at spaces to at most width columns and prefixes continuation lines with
// indent. Long words are not split. A width of 0 disables wrapping.
func WrapLine(line, indent string, width int) string {
	var b strings.Builder
	at := 0
	for i, word := range strings.Split(line, " ") {
		n := len([]rune(word))
		switch {
		case i == 0:
		case width > 0 && at+1+n > width:
			b.WriteString("\n" + indent)
			at = len(indent)
		default:
			b.WriteByte(' ')
			at++
		}
		b.WriteString(word)
		at += n
	}
	return b.String()
}
