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
)

// Plot plots time against size for the best configuration of each library, in format "svg" or
// "png". Colors identify libraries, with gray for the lower bound, and dash patterns identify jobs.
// All cases must have the same operation.
func (r *Results) Plot(w io.Writer, format string) error {
	p := plot.New()
	p.Title.Text = r.config.Cases[0].Operation + ", " + r.description()
	p.X.Label.Text, p.Y.Label.Text = "message size (bytes)", "time (µs), median of rounds"
	p.X.Scale, p.Y.Scale = plot.LogScale{}, plot.LogScale{}
	p.X.Tick.Marker, p.Y.Tick.Marker = chart.SizeTicks{}, plot.LogTicks{Prec: -1}
	p.Legend.Top, p.Legend.Left = true, true
	var libraries []string
	for _, c := range slices.Concat(r.jobs...) {
		if !slices.Contains(libraries, c.label()) {
			libraries = append(libraries, c.label())
		}
	}
	empty := true
	for dash, job := range r.jobs {
		for index, lib := range libraries {
			points := r.curve(job, lib)
			if len(points) == 0 {
				continue
			}
			line, err := plotter.NewLine(points)
			if err != nil {
				return fmt.Errorf("plot: %w", err)
			}
			line.Color, line.Dashes, line.Width = chart.Palette[index%len(chart.Palette)], plotutil.Dashes(dash), vg.Points(1.5)
			if lib == machine {
				line.Color = color.Gray{0x80}
			}
			p.Add(line)
			p.Legend.Add(fmt.Sprintf("%s, %v", lib, job[0].job), line)
			empty = false
		}
	}
	if empty {
		return errors.New("plot: no results")
	}
	image, err := p.WriterTo(9*vg.Inch, 6*vg.Inch, format)
	if err != nil {
		return fmt.Errorf("plot: %w", err)
	}
	var b bytes.Buffer
	if _, err := image.WriteTo(&b); err != nil {
		return fmt.Errorf("plot: %w", err)
	}
	_, err = w.Write(b.Bytes())
	return err
}

// label names the curve that c contributes to. Each of Ringo's memory kinds has its own.
func (c *contender) label() string {
	if c.library == ringo {
		return c.String()
	}
	return c.library
}

// curve returns the time of the best configuration with the given label at each size.
func (r *Results) curve(job []*contender, label string) (points plotter.XYs) {
	for _, k := range r.config.Cases {
		var times []float64
		for _, c := range job {
			if t := r.median(c, k); c.label() == label && t > 0 {
				times = append(times, t)
			}
		}
		if len(times) > 0 {
			points = append(points, plotter.XY{X: float64(k.Bytes), Y: slices.Min(times)})
		}
	}
	return points
}
