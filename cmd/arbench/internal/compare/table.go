package compare

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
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

// WriteTable writes c as a text table.
func (c *Comparison) WriteTable(w io.Writer) error {
	var b strings.Builder
	note := func(format string, args ...any) {
		text := strings.TrimSpace("# " + fmt.Sprintf(format, args...))
		fmt.Fprintln(&b, bench.WrapLine(text, "#   ", columns))
	}
	note("old: %v", c.Old)
	note("new: %v", c.New)
	for _, d := range c.Differences {
		note("%s: %s, was %s", d.What, d.New, d.Old)
	}
	note("time: median in us ± 95 %% confidence interval")
	var last Key
	for _, row := range c.Rows {
		series := row.Key
		if series.Size = 0; series != last {
			last = series
			note("")
			note("%s %s %s, %d ranks, %s mode", row.Collective, row.Type, row.Op, row.Ranks, row.Mode)
			fmt.Fprintf(&b, "#%9s  %-12s  %16s  %16s  %s\n", "size", "buffers", "old (us)", "new (us)", "change")
		}
		line(&b, bench.FormatSize(row.Size), "out-of-place", row.OutOfPlace)
		line(&b, "", "in-place", row.InPlace)
	}
	note("")
	note("slower: %d of %d measurements; faster: %d", c.Slower, 2*len(c.Rows), c.Faster)
	note("Changes below %g %% are ignored. False positive rate: 1 in %.0f comparisons.", 100*c.Threshold, 1/c.Alpha)
	if c.Slower+c.Faster > 0 && len(c.Old.Runs)+len(c.New.Runs) < 6 {
		note("Sustained background load can look like a change. " +
			"To rule it out, compare directories of three or more interleaved runs each.")
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func line(w io.Writer, size, placement string, c Change) {
	text := fmt.Sprintf("%10s  %-12s  %16v  %16v", size, placement, c.Old, c.New)
	if c.Verdict != Same {
		text += fmt.Sprintf("  %+.0f %% %s", 100*(c.Ratio-1), c.Verdict)
	}
	fmt.Fprintln(w, text)
}

// String formats the median and the wider side of its interval, as in "61.4 ± 12 %".
func (t Time) String() string {
	decimals := max(0, min(2, 2-int(math.Log10(t.Median))))
	return fmt.Sprintf("%.*f ±%3.0f %%", decimals, t.Median, min(999, 100*math.Max(t.High/t.Median-1, 1-t.Low/t.Median)))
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
