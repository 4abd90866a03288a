package versus

import (
	"bytes"
	"errors"
	"fmt"
	"image/color"
	"io"
	"slices"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/bench/chart"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// Plot plots time against size for the best configuration of each library, in format "svg" or
// "png". Colors identify libraries, with gray for the lower bound, and dash patterns identify jobs.
// All cases must have the same operation. It shows rewritten data if there is any, and the most
// frequent distance.
func (r *Results) Plot(w io.Writer, format string) error {
	data := r.config.kindsOfData()[0]
	cases := slices.DeleteFunc(slices.Clone(r.config.Cases), func(k workload.Case) bool { return k.Data != data })
	all := findDistances(r.samples())
	p := newLogPlot(fmt.Sprintf("%s, %s data, %s", cases[0].Operation, data, r.description()))
	labels := r.labels()

	empty := true
	for jobIndex, job := range r.jobs {
		v := fullestView(r.views(job[0], all), job[0])
		for labelIndex, label := range labels {
			points := v.curve(job, label, cases)
			if len(points) == 0 {
				continue
			}
			line, err := plotter.NewLine(points)
			if err != nil {
				return fmt.Errorf("plot: %w", err)
			}

			line.Color = chart.Palette[labelIndex%len(chart.Palette)]
			if label == machine {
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
		return errors.New("plot: no results")
	}
	return writeImage(w, p, format)
}

func newLogPlot(title string) *plot.Plot {
	p := plot.New()
	p.Title.Text = title
	p.X.Label.Text = "message size (bytes)"
	p.X.Scale = plot.LogScale{}
	p.X.Tick.Marker = chart.SizeTicks{}
	p.Y.Label.Text = "time (µs), median of rounds"
	p.Y.Scale = plot.LogScale{}
	p.Y.Tick.Marker = plot.LogTicks{Prec: -1}
	p.Legend.Top = true
	p.Legend.Left = true
	return p
}

func writeImage(w io.Writer, p *plot.Plot, format string) error {
	image, err := p.WriterTo(9*vg.Inch, 6*vg.Inch, format)
	if err != nil {
		return fmt.Errorf("plot: %w", err)
	}
	var b bytes.Buffer // the plotting libraries drop some write errors
	if _, err := image.WriteTo(&b); err != nil {
		return fmt.Errorf("plot: %w", err)
	}
	_, err = w.Write(b.Bytes())
	return err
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
