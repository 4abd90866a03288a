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
	var points []point
	for _, s := range all {
		hours := make([]float64, len(s.Runs))
		for i := range s.Runs {
			hours[i] = s.Runs[i].AvgJCT / secondsPerHour
		}
		mean := meanOf(hours)
		mean.Low = max(mean.Low, 0) // a wide interval may reach below zero, but a JCT cannot
		points = append(points, point{Row: s.Policy, Series: legendOf(s.Hints), Interval: mean})
	}

	label := "Mean job completion time (hours)"
	if len(all) > 0 && len(all[0].Runs) > 1 {
		label += ", 95% confidence"
	}
	return plotIntervals(w, points, label, format)
}

// legendOf returns the legend entry for a value of Series.Hints.
func legendOf(hints string) string {
	if hints == BestRule || hints == FreeNetwork {
		return hints
	}
	return "hints: " + hints
}

// A point is one value of a chart. Row names its place on the axis, and Series its legend entry.
type point struct {
	Row, Series string
	Interval
}

// plotIntervals writes a chart with a dot and a horizontal error bar per point. The format is "svg"
// or "png".
func plotIntervals(w io.Writer, points []point, label, format string) error {
	if len(points) == 0 {
		return errors.New("report: nothing to plot")
	}
	rows, series := rowsAndSeries(points)

	p := plot.New()
	p.X.Label.Text = label
	grid := plotter.NewGrid()
	grid.Vertical.Color = color.Gray{Y: 220}
	grid.Horizontal.Color = color.Gray{Y: 240}
	// Row i is at y = i. The line at x = 0 extends half a row beyond the outer ones.
	zeroLine := &plotter.Line{
		XYs:       plotter.XYs{{Y: -0.5}, {Y: float64(len(rows)) - 0.5}},
		LineStyle: plotter.DefaultLineStyle,
	}
	p.Add(grid, zeroLine)

	legend := plot.NewLegend()
	for i, name := range series {
		shade := colors[i%len(colors)]
		dots := &plotter.Scatter{GlyphStyle: draw.GlyphStyle{Color: shade, Radius: 3, Shape: draw.CircleGlyph{}}}
		for _, pt := range points {
			if pt.Series != name {
				continue
			}
			y := float64(slices.Index(rows, pt.Row)) + seriesOffset(i, len(series))
			dots.XYs = append(dots.XYs, plotter.XY{X: pt.Mean, Y: y})
			if !math.IsInf(pt.High, 0) {
				p.Add(errorBar(pt.Interval, y, shade))
			}
		}
		p.Add(dots)
		legend.Add(name, dots)
	}
	p.NominalY(rows...)

	// Heights are in points.
	const axisAndMargins, rowGap, seriesHeight = 80, 12, 9
	rowHeight := rowGap + seriesHeight*len(series)
	height := vg.Length(axisAndMargins + len(rows)*rowHeight)
	return render(w, p, &legend, height, format)
}

// rowsAndSeries returns the distinct names in points. Series are in order of first appearance. Rows
// are in the reverse order, because the axis runs upward.
func rowsAndSeries(points []point) (rows, series []string) {
	for _, pt := range points {
		if !slices.Contains(rows, pt.Row) {
			rows = append(rows, pt.Row)
		}
		if !slices.Contains(series, pt.Series) {
			series = append(series, pt.Series)
		}
	}
	slices.Reverse(rows)
	return rows, series
}

// seriesOffset returns how far series i of n lies above the center of a row. The series divide a
// band around the center evenly, with the first on top.
func seriesOffset(i, n int) float64 {
	const bandHeight = 0.6 // in rows
	fromTop := (float64(i) + 0.5) / float64(n)
	return bandHeight * (0.5 - fromTop)
}

func errorBar(interval Interval, y float64, shade color.Color) *plotter.Line {
	return &plotter.Line{
		XYs:       plotter.XYs{{X: interval.Low, Y: y}, {X: interval.High, Y: y}},
		LineStyle: draw.LineStyle{Color: shade, Width: 1.5},
	}
}

// render writes p with the legend to its right, where it hides no data.
func render(w io.Writer, p *plot.Plot, legend *plot.Legend, height vg.Length, format string) error {
	const (
		width    = 9 * vg.Inch
		margin   = 12
		maxTicks = 10
	)
	p.X.Tick.Marker = plot.TickerFunc(func(lo, hi float64) []plot.Tick {
		return ticks.Round(lo, hi, maxTicks)
	})
	legend.Top = true
	legend.Left = true
	legend.Padding = 3

	canvas, err := draw.NewFormattedCanvas(width, height, format)
	if err != nil {
		return fmt.Errorf("report: plot: %w", err)
	}
	page := draw.New(canvas)
	page.SetColor(color.White)
	page.Fill(page.Path())

	// Crop adds its arguments to the left, right, bottom and top edges.
	page = draw.Crop(page, margin, -margin, margin, -margin)
	legendWidth := legend.Rectangle(page).Size().X
	plotArea := draw.Crop(page, 0, -legendWidth-margin, 0, 0)
	legendArea := draw.Crop(page, page.Size().X-legendWidth, 0, 0, 0)
	p.Draw(plotArea)
	legend.Draw(legendArea)

	// Encode to memory first, because the canvas encoders drop some write errors.
	var buf bytes.Buffer
	if _, err := canvas.WriteTo(&buf); err != nil {
		return fmt.Errorf("report: plot: %w", err)
	}
	_, err = w.Write(buf.Bytes())
	return err
}
