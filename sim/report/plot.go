package report

import (
	"bytes"
	"errors"
	"fmt"
	"image/color"
	"io"
	"math"
	"slices"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/ringo-ccl/ringo/internal/report/ticks"
)

// colors is the chart palette, which readers with color blindness can distinguish.
var colors = []color.Color{
	color.RGBA{0, 114, 178, 255},
	color.RGBA{230, 159, 0, 255},
	color.RGBA{0, 158, 115, 255},
	color.RGBA{204, 121, 167, 255},
	color.RGBA{120, 120, 120, 255},
}

// Plot writes a chart of mean JCT by policy and hint level. The format is "svg" or "png".
func Plot(w io.Writer, all []Series, format string) error {
	var points []Point
	label := "Mean job completion time (hours)"
	for _, s := range all {
		hours := make([]float64, len(s.Runs))
		for i := range s.Runs {
			hours[i] = s.Runs[i].AvgJCT / 3600
		}
		mean := meanOf(hours)
		mean.Low = max(mean.Low, 0)
		points = append(points, Point{s.Policy, "hints: " + s.Hints, mean})
	}
	if len(all) > 0 && len(all[0].Runs) > 1 {
		label += ", 95% confidence"
	}
	return PlotIntervals(w, points, label, format)
}

// A Point is one value of a chart. Row names its place on the axis, and Series its legend entry.
type Point struct {
	Row, Series string
	Interval
}

// PlotIntervals writes a chart with a dot and a horizontal error bar per point. The format is "svg"
// or "png".
func PlotIntervals(w io.Writer, points []Point, label, format string) error {
	if len(points) == 0 {
		return errors.New("report: nothing to plot")
	}
	var rows, series []string
	for _, pt := range points {
		if !slices.Contains(rows, pt.Row) {
			rows = slices.Insert(rows, 0, pt.Row) // the axis runs upward
		}
		if !slices.Contains(series, pt.Series) {
			series = append(series, pt.Series)
		}
	}
	p, legend := plot.New(), plot.NewLegend()
	p.X.Label.Text = label
	grid := plotter.NewGrid()
	grid.Vertical.Color, grid.Horizontal.Color = color.Gray{220}, color.Gray{240}
	p.Add(grid, &plotter.Line{XYs: plotter.XYs{{Y: -0.5}, {Y: float64(len(rows)) - 0.5}}, LineStyle: plotter.DefaultLineStyle})
	for i, name := range series {
		shade := colors[i%len(colors)]
		dots := &plotter.Scatter{GlyphStyle: draw.GlyphStyle{Color: shade, Radius: 3, Shape: draw.CircleGlyph{}}}
		for _, pt := range points {
			if pt.Series != name {
				continue
			}
			y := float64(slices.Index(rows, pt.Row)) + 0.6*(0.5-(float64(i)+0.5)/float64(len(series)))
			dots.XYs = append(dots.XYs, plotter.XY{X: pt.Mean, Y: y})
			if !math.IsInf(pt.High, 0) {
				bar := plotter.XYs{{X: pt.Low, Y: y}, {X: pt.High, Y: y}}
				p.Add(&plotter.Line{XYs: bar, LineStyle: draw.LineStyle{Color: shade, Width: 1.5}})
			}
		}
		p.Add(dots)
		legend.Add(name, dots)
	}
	p.NominalY(rows...)
	return render(w, p, &legend, vg.Length(80+len(rows)*(12+9*len(series))), format)
}

// render writes p with the legend to its right, where it hides no data.
func render(w io.Writer, p *plot.Plot, legend *plot.Legend, height vg.Length, format string) error {
	const width, margin = 9 * vg.Inch, 12
	const maxTicks = 10
	c, err := draw.NewFormattedCanvas(width, height, format)
	if err != nil {
		return fmt.Errorf("report: plot: %w", err)
	}
	p.X.Tick.Marker = plot.TickerFunc(func(lo, hi float64) []plot.Tick { return ticks.Round[plot.Tick](lo, hi, maxTicks) })
	page := draw.New(c)
	page.SetColor(color.White)
	page.Fill(page.Path())
	page = draw.Crop(page, margin, -margin, margin, -margin)
	legend.Top, legend.Left, legend.Padding = true, true, 3
	legendWidth := legend.Rectangle(page).Size().X
	p.Draw(draw.Crop(page, 0, -legendWidth-margin, 0, 0))
	legend.Draw(draw.Crop(page, page.Size().X-legendWidth, 0, 0, 0))
	var buf bytes.Buffer // the canvas encoders drop some write errors
	if _, err := c.WriteTo(&buf); err != nil {
		return fmt.Errorf("report: plot: %w", err)
	}
	_, err = w.Write(buf.Bytes())
	return err
}
