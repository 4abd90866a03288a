package compare

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/report/wrap"
)

// WriteJSON writes c as one indented JSON document.
func (c *Comparison) WriteJSON(w io.Writer) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	e.SetEscapeHTML(false)
	return e.Encode(c)
}

// columns is the width of the table. Long file names may exceed it.
const columns = 80

// enoughRuns is the number of runs, old and new together, below which a change gets a warning.
const enoughRuns = 6

// WriteTable writes c as a text table.
func (c *Comparison) WriteTable(w io.Writer) error {
	var b strings.Builder
	c.writeHeader(&b)
	c.writeRows(&b)
	c.writeNotes(&b)

	_, err := io.WriteString(w, b.String())
	return err
}

func (c *Comparison) writeHeader(b *strings.Builder) {
	writeComment(b, "slower: %d of %d measurements; faster: %d", c.Slower, measurementsPerRow*len(c.Rows), c.Faster)
	writeComment(b, "old: %v", c.Old)
	writeComment(b, "new: %v", c.New)
	for _, d := range c.Differences {
		writeComment(b, "%s: %s, was %s", d.What, d.New, d.Old)
	}
}

// writeRows writes the rows in sections. The rows of a section differ only in their size.
func (c *Comparison) writeRows(b *strings.Builder) {
	var previous Key
	for _, row := range c.Rows {
		section := row.Key
		section.Size = 0
		if section != previous {
			writeComment(b, "")
			writeComment(b, "%s %s %s, %d ranks, %s mode", row.Collective, row.Type, row.Op, row.Ranks, row.Mode)
			fmt.Fprintf(b, "#%9s  %-12s  %16s  %16s  %s\n", "size", "buffers", "old (us)", "new (us)", "change")
			previous = section
		}

		writeChange(b, bench.FormatSize(row.Size), "out-of-place", row.OutOfPlace)
		writeChange(b, "", "in-place", row.InPlace)
	}
}

func (c *Comparison) writeNotes(b *strings.Builder) {
	writeComment(b, "")
	writeComment(b, "Times are medians ± 95 %% confidence interval. Changes below %g %% are ignored.", 100*c.Threshold)
	if slices.ContainsFunc(c.Rows, Row.noisy) {
		writeComment(b, "noisy: the interval exceeds 100 %% and can hide a change. Repeat on idle hosts.")
	}

	changed := c.Slower+c.Faster > 0
	runs := len(c.Old.Runs) + len(c.New.Runs)
	if changed && runs < enoughRuns {
		writeComment(b, "Sustained background load can look like a change. "+
			"To rule it out, compare directories of three or more interleaved runs each.")
	}
}

// writeComment writes text that starts with "#", wrapped to the width of the table.
func writeComment(b *strings.Builder, format string, args ...any) {
	text := strings.TrimSpace("# " + fmt.Sprintf(format, args...))
	fmt.Fprintln(b, wrap.Line(text, "#   ", columns))
}

// writeChange writes the line of one measurement.
func writeChange(b *strings.Builder, size, placement string, c Change) {
	verdict := "not significant"
	if c.Verdict != Same {
		verdict = fmt.Sprintf("%+.0f %% %s", 100*(c.Ratio-1), c.Verdict)
	}
	fmt.Fprintf(b, "%10s  %-12s  %16v  %16v  %s\n", size, placement, c.Old, c.New, verdict)
}

func (r Row) noisy() bool {
	times := []Time{r.OutOfPlace.Old, r.OutOfPlace.New, r.InPlace.Old, r.InPlace.New}
	return slices.ContainsFunc(times, Time.noisy)
}

// noisy reports whether the interval is so wide that "±" would include negative times.
func (t Time) noisy() bool { return t.High > 2*t.Median }

// String formats the median and the wider side of its interval, as in "61.4 ± 12 %".
func (t Time) String() string {
	// Aim for three significant digits: 6.14, 61.4, 614.
	magnitude := int(math.Log10(t.Median))
	decimals := max(0, min(2, 2-magnitude))
	if t.noisy() {
		return fmt.Sprintf("%.*f  noisy", decimals, t.Median)
	}

	above := t.High/t.Median - 1
	below := 1 - t.Low/t.Median
	return fmt.Sprintf("%.*f ±%3.0f %%", decimals, t.Median, 100*max(above, below))
}

// String returns the name, run count and start time of s.
func (s ResultSet) String() string {
	first := s.Runs[0]
	runs := "1 run"
	if n := len(s.Runs); n > 1 {
		runs = fmt.Sprintf("%d runs", n)
	}
	return fmt.Sprintf("%s, %s, started %s", s.Name, runs, first.StartTime.Format("2006-01-02 15:04 MST"))
}
