package bench

import (
	"fmt"
	"io"
	"strings"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// Table prints results as they come, in nccl-tests' columns.
type Table struct {
	w       io.Writer
	width   int
	err     error // the first failure to write
	columns []column
	series  string // what the rows have in common that is in no column
}

// NewTable prints to w. Where that is a terminal, width is how many characters fit into
// its lines: a table that is wider has fewer columns. With width 0 it has all.
func NewTable(w io.Writer, width int) *Table { return &Table{w: w, width: width} }

// Err is the first error met while printing.
func (t *Table) Err() error { return t.err }

func (t *Table) printf(format string, args ...any) {
	if t.err == nil {
		_, t.err = fmt.Fprintf(t.w, format, args...)
	}
}

// comment prints a comment, in as many lines as it needs.
func (t *Table) comment(format string, args ...any) {
	t.printf("%s\n", WrapLine("# "+fmt.Sprintf(format, args...), "#   ", t.width))
}

// Header prints what is measured, where and how. It comes before all rows.
func (t *Table) Header(s Setup) {
	t.columns = fitColumns(columnsFor(s), t.width, s.MaxBytes)
	t.comment("%s (ringo %s, %s)", s.Program, s.Library, s.Go)
	t.comment("ranks: %d (%s)", s.Ranks, ranksPerHost(s.Devices))
	t.comment("transport: %s (%s)", s.Transport, s.Reason)
	if s.Interface != "" {
		t.comment("network: %s", s.Interface)
	}
	t.comment("algorithm: %s, sub-chunk %s, depth %d, %s per neighbour",
		s.Algorithm, FormatSize(s.SubChunk), s.Depth, plural(s.Conns, "connection"))
	t.comment("mode: %s (%s); time is the mean over iterations of the slowest rank", s.Mode, s.Mode.describe())
	t.comment("iterations: %d%s, warm-up %d; check: %s; seed %d",
		s.Iterations, scalingNote(s), s.WarmUp, ifElse(s.Check, "every element", "off"), s.Seed)
	t.comment("units: sizes in bytes (suffixes K M G are binary), time in us, GB/s is 10^9 bytes per second")
	t.comment("busbw = algbw x 2(P-1)/P for allreduce, (P-1)/P where ranks have blocks, 1 otherwise")
}

// scalingNote tells about the iterations left out at large sizes, where there are
// such sizes.
func scalingNote(s Setup) string {
	if s.MaxBytes <= fullIterationsUpTo || s.Exact {
		return ""
	}
	return " (fewer above " + FormatSize(fullIterationsUpTo) + ")"
}

// Title starts the rows of one collective.
func (t *Table) Title(c Collective) {
	t.series = ""
	t.printf("#\n# Collective test starting: %s\n", c)
	if schedule.Collective(c).HasPairBlocks() {
		t.comment("It has no in-place form: it is measured again with separate buffers instead.")
	}
	t.printf("#\n")
	t.heading(t.groups())
	t.heading(func(c column) string { return c.name })
	t.heading(func(c column) string { return c.unit })
}

// heading prints a line above the columns.
func (t *Table) heading(text func(column) string) {
	var line strings.Builder
	for _, c := range t.columns {
		fmt.Fprintf(&line, "%*s", c.width, text(c))
	}
	t.printf("#%s\n", strings.TrimRight(line.String(), " ")[1:])
}

// groups returns the text above each column: its part of the group's name, which stands
// over the middle of the group.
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
	for _, c := range t.columns {
		t.printf("%*s", c.width, c.cell(&r))
	}
	t.printf("\n")
}

// Footer prints the sums.
func (t *Table) Footer(r *Report) {
	if a := r.algorithms(); a != "" {
		t.comment("Algorithms           : %s", a)
	}
	t.comment("Checked elements     : %d", r.Checked())
	t.comment("Out of bounds values : %d %s", r.OutOfBounds.Count, ifElse(r.OutOfBounds.Okay, "OK", "FAILED"))
	t.comment("Avg bus bandwidth    : %s", r.AverageBusBandwidth.Bandwidth)
	t.stages(r)
}

// algorithms says which algorithm ran from which size on, collective by
// collective.
func (r *Report) algorithms() string {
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

// ranksPerHost tells how many ranks run where, hosts in the order of their
// first rank.
func ranksPerHost(devices []Device) string {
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

func plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func ifElse(on bool, yes, no string) string {
	if on {
		return yes
	}
	return no
}
