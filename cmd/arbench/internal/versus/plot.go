package versus

import (
	"errors"
	"fmt"
	"image/color"
	"io"
	"slices"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/internal/report/figure"
)

var errNoResults = errors.New("plot: no results")

// Plot plots time against size for the best configuration of each library, in format "svg" or
// "png". Colors identify libraries, with gray for the lower bound, and dash patterns identify jobs.
// All cases must have the same operation. It shows rewritten data if there is any, and the most
// frequent distance. A single result is drawn as one bar per configuration instead.
func (r *Results) Plot(w io.Writer, format string) error {
	tables := r.tables()
	network := r.config.Network.title(tables)
	if len(tables) == 1 && len(tables[0].Cells) == 1 {
		return r.plotBars(w, format, tables[0], network)
	}

	data := r.config.kindsOfData()[0]
	cases := slices.DeleteFunc(slices.Clone(r.config.Cases), func(k workload.Case) bool { return k.Data != data })
	all := findDistances(r.samples())
	p := figure.NewLogLog("message size (bytes)", "time (µs), median of rounds")
	p.Title.Text = fmt.Sprintf("%s, %s data\n%s\n%v", cases[0].Operation, data, r.description(), network)
	labels := append(r.labels(), boundLabel)

	empty := true
	for jobIndex, job := range r.jobs {
		v := fullestView(r.views(job[0], all), job[0])
		for labelIndex, label := range labels {
			points := v.curve(job, label, cases)
			if label == boundLabel {
				points = r.config.boundCurve(job[0].job, cases)
			}
			if len(points) == 0 {
				continue
			}
			line, err := plotter.NewLine(points)
			if err != nil {
				return fmt.Errorf("plot: %w", err)
			}

			line.Color = figure.Color(labelIndex)
			if label == boundLabel {
				line.Color = color.Gray{0x80}
			}
			line.Dashes = plotutil.Dashes(jobIndex)
			line.Width = vg.Points(1.5)

			p.Add(line)
			p.Legend.Add(v.legend(label, job[0].job), line)
			empty = false
		}
	}

	if empty {
		return errNoResults
	}
	return figure.Write(w, p, figure.Height, format)
}

// title describes the network in the title of a plot of the tables.
func (n Network) title(tables []table) string {
	title := n.String()
	if n.describeOverloads(tables) != "" {
		title += "\nno verdict: the machine could not carry this network"
	}
	return title
}

// label names the curve that c contributes to. Each of Ringo's memory kinds has its own.
func (c *contender) label() string {
	if c.isRingo() {
		return c.String()
	}
	return c.library
}

// labels returns the distinct labels of all contenders, in order of first appearance.
func (r *Results) labels() []string {
	var labels []string
	for _, c := range r.contenders() {
		if !slices.Contains(labels, c.label()) {
			labels = append(labels, c.label())
		}
	}
	return labels
}

// fullestView returns the view in which c has the most samples.
func fullestView(views []view, c *contender) view {
	count := func(v view) int {
		n := 0
		for k := range c.samples {
			n += len(v.times(c, k))
		}
		return n
	}
	return slices.MaxFunc(views, func(a, b view) int { return count(a) - count(b) })
}

// legend returns the entry for the curve with the given label.
func (v view) legend(label string, j Job) string {
	if v.distance.RoundTrip == 0 {
		return fmt.Sprintf("%s, %v", label, j)
	}
	return fmt.Sprintf("%s, %v, cache round trip %.0f ns", label, j, v.distance.RoundTrip)
}

// curve returns the time of the best configuration with the given label at each size.
func (v view) curve(job []*contender, label string, cases []workload.Case) plotter.XYs {
	var points plotter.XYs
	for _, k := range cases {
		var times []float64
		for _, c := range job {
			median := v.median(c, k)
			if c.label() == label && median > 0 {
				times = append(times, median)
			}
		}
		if len(times) > 0 {
			points = append(points, plotter.XY{X: float64(k.Bytes), Y: slices.Min(times)})
		}
	}
	return points
}

// boundCurve returns the network's lower bound at each size that has one.
func (c Config) boundCurve(j Job, cases []workload.Case) plotter.XYs {
	var points plotter.XYs
	for _, k := range cases {
		if bound := c.lowerBound(j, k); bound > 0 {
			points = append(points, plotter.XY{X: float64(k.Bytes), Y: bound})
		}
	}
	return points
}

// plotBars draws the only cell of t: its lower bound, and the median and the spread of each configuration.
func (r *Results) plotBars(w io.Writer, format string, t table, network string) error {
	c := t.Cells[0]
	if c.Time == 0 {
		return errNoResults
	}
	entries := c.entries()
	colors := append([]color.Color{figure.Color(0)}, slices.Repeat([]color.Color{figure.Color(4)}, len(c.Ratios))...)
	if c.LowerBound > 0 {
		entries = slices.Insert(entries, 0, ratio{Peer: boundLabel, Time: c.LowerBound})
		colors = slices.Insert(colors, 0, color.Color(color.Gray{0xb0}))
	}

	unit, length := timeUnit(c.Time)
	p := plot.New()
	p.Title.Text = fmt.Sprintf("%v, %s, %d ranks\n%v", c.Case, describeType(r.config.Options), t.Ranks, network)
	p.X.Label.Text = fmt.Sprintf("time (%s): median, with the fastest and the slowest call; lower is better", unit)

	names := make([]string, len(entries))
	for i, q := range entries {
		row := len(entries) - 1 - i // rows count from the bottom
		names[row] = q.Peer + ": " + formatDuration(q.Time)
		if err := addBar(p, float64(row), q, length, colors[i]); err != nil {
			return fmt.Errorf("plot: %w", err)
		}
	}
	p.NominalY(names...)
	p.X.Max *= 1.05
	return figure.Write(w, p, 1.5*vg.Inch+vg.Length(len(entries))*barWidth*1.5, format)
}

const barWidth = vg.Inch / 4

// addBar draws the time and the spread of q, in multiples of unit microseconds.
func addBar(p *plot.Plot, row float64, q ratio, unit float64, fill color.Color) error {
	bar, err := plotter.NewBarChart(plotter.Values{q.Time / unit}, barWidth)
	if err != nil {
		return err
	}
	bar.Horizontal = true
	bar.XMin = row
	bar.Color = fill
	bar.LineStyle.Width = 0
	p.Add(bar)
	if q.Spread == (callRange{}) {
		return nil
	}

	whisker, err := plotter.NewXErrorBars(plotutil.ErrorPoints{
		XYs:     plotter.XYs{{X: q.Time / unit, Y: row}},
		XErrors: plotter.XErrors{{Low: (q.Time - q.Spread.Fastest) / unit, High: (q.Spread.Slowest - q.Time) / unit}},
	})
	if err != nil {
		return err
	}
	p.Add(whisker)
	return nil
}
