package versus

import (
	"bytes"
	"fmt"
	"image/color"
	"io"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/bench"
)

// Plot plots time against size for the best configuration of each library, in format "svg" or
// "png". Colors identify libraries, with gray for the lower bound, and dash patterns identify rank
// counts.
func (r *Results) Plot(w io.Writer, format string) error {
	p := plot.New()
	p.Title.Text = r.description
	p.X.Label.Text, p.Y.Label.Text = "message size (bytes)", "time (µs), median of rounds"
	p.X.Scale, p.Y.Scale = plot.LogScale{}, plot.LogScale{}
	p.X.Tick.Marker, p.Y.Tick.Marker = bench.SizeTicks{}, plot.LogTicks{Prec: -1}
	p.Legend.Top, p.Legend.Left = true, true
	s := &r.samples
	all := func(cell) bool { return true }
	for dash, ranks := range keys(s, all, func(c cell) int { return c.Ranks }) {
		for index, lib := range keys(s, all, func(c cell) string { return c.Library }) {
			points := s.curve(lib, ranks)
			if len(points) == 0 {
				continue
			}
			line, err := plotter.NewLine(points)
			if err != nil {
				return fmt.Errorf("plot: %w", err)
			}
			line.Color, line.Dashes, line.Width = bench.Palette[index%len(bench.Palette)], plotutil.Dashes(dash), vg.Points(1.5)
			if lib == Machine {
				line.Color = color.Gray{0x80}
			}
			p.Add(line)
			p.Legend.Add(fmt.Sprintf("%s, P = %d", lib, ranks), line)
		}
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

// curve returns the time of the library's best configuration at each size.
func (s *samples) curve(lib string, ranks int) (points plotter.XYs) {
	selected := func(c cell) bool { return c.Ranks == ranks && c.Library == lib }
	for _, bytes := range keys(s, selected, func(c cell) int64 { return c.Bytes }) {
		if c, ok := s.best(lib, ranks, bytes); ok {
			points = append(points, plotter.XY{X: float64(bytes), Y: s.overall(c)})
		}
	}
	return points
}
