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

// columns is what the lines of the table fit into, unless a name is longer.
const columns = 80

// WriteTable writes c for people, in lines of at most 80 characters.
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
	note("time: median over moments of the run, in us, ± its confidence interval at 95 %%")
	var last Key
	for _, row := range c.Rows {
		series := row.Key
		if series.Size = 0; series != last {
			last = series
			note("")
			note("%s %s %s, %d ranks, %s mode", row.Collective, row.Type, row.Op, row.Ranks, row.Mode)
			fmt.Fprintf(&b, "#%9s  %-12s  %16s  %16s  %s\n", "size", "placement", "old (us)", "new (us)", "change")
		}
		line(&b, bench.FormatSize(row.Size), "out-of-place", row.OutOfPlace)
		line(&b, "", "in-place", row.InPlace)
	}
	note("")
	note("slower: %d of %d times; faster: %d", c.Slower, 2*len(c.Rows), c.Faster)
	note("Changes of less than %g %% do not count. Chance alone changes one table in %.0f.", 100*c.Threshold, 1/c.Alpha)
	if c.Slower+c.Faster > 0 && len(c.Old.Runs)+len(c.New.Runs) < 6 {
		note("Other load that lasts as long as a run looks like a change, too. Folders with the results of three or more runs each, made in turn, tell them apart.")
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

// String writes the median and the larger half of its interval, as in "61.4 ± 12 %".
func (t Time) String() string {
	decimals := max(0, min(2, 2-int(math.Log10(t.Median))))
	return fmt.Sprintf("%.*f ±%3.0f %%", decimals, t.Median, min(999, 100*math.Max(t.High/t.Median-1, 1-t.Low/t.Median)))
}

// String says where the results come from.
func (s ResultSet) String() string {
	first := s.Runs[0]
	runs := "1 run"
	if n := len(s.Runs); n > 1 {
		runs = fmt.Sprintf("%d runs", n)
	}
	return fmt.Sprintf("%s, %s, from %s on", s.Name, runs, first.StartTime.Format("2006-01-02 15:04 MST"))
}
