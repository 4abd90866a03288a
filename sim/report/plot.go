package report

import (
	"bytes"
	"fmt"
	"image/color"
	"io"
	"slices"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

// Colors is the chart palette, with one color per hint level.
var Colors = []color.Color{
	color.RGBA{120, 120, 120, 255},
	color.RGBA{86, 180, 233, 255},
	color.RGBA{0, 114, 178, 255},
	color.RGBA{230, 159, 0, 255},
	color.RGBA{213, 94, 0, 255},
}

// Plot writes a bar chart of mean JCT by policy and hint level. The format is "svg" or "png".
func Plot(w io.Writer, all []Series, format string) error {
	var policies, hints []string
	for _, s := range all {
		if !slices.Contains(policies, s.Policy) {
			policies = append(policies, s.Policy)
		}
		if !slices.Contains(hints, s.Hints) {
			hints = append(hints, s.Hints)
		}
	}
	p := plot.New()
	p.Title.Text = "Mean job completion time"
	p.Y.Label.Text = "hours"
	p.Y.Min = 0
	p.Legend.Top = true
	width := vg.Points(56 / float64(len(hints)))
	for i, h := range hints {
		values := make(plotter.Values, len(policies))
		for _, s := range all {
			if s.Hints == h {
				values[slices.Index(policies, s.Policy)] = s.Mean(func(r *Run) float64 { return r.AvgJCT }) / 3600
			}
		}
		bars, err := plotter.NewBarChart(values, width)
		if err != nil {
			return fmt.Errorf("report: plot: %w", err)
		}
		bars.LineStyle.Width = 0
		bars.Color = Colors[i%len(Colors)]
		bars.Offset = width * vg.Length(float64(i)-float64(len(hints)-1)/2)
		p.Add(bars)
		p.Legend.Add("hints: "+h, bars)
	}
	p.NominalX(policies...)
	return Draw(w, max(vg.Length(len(policies))*vg.Inch+2*vg.Inch, 6*vg.Inch), 4.5*vg.Inch, format, []*plot.Plot{p})
}

// Draw writes a grid of plots, leaving nil entries blank. The format is "svg" or "png".
func Draw(w io.Writer, width, height vg.Length, format string, rows ...[]*plot.Plot) error {
	c, err := draw.NewFormattedCanvas(width, height, format)
	if err != nil {
		return fmt.Errorf("report: plot: %w", err)
	}
	tiles := draw.Tiles{Rows: len(rows), Cols: len(rows[0]), PadX: vg.Points(12), PadY: vg.Points(12)}
	for i, row := range plot.Align(rows, tiles, draw.New(c)) {
		for j, canvas := range row {
			if rows[i][j] != nil {
				rows[i][j].Draw(canvas)
			}
		}
	}
	var buf bytes.Buffer // the canvas encoders drop some write errors
	if _, err := c.WriteTo(&buf); err != nil {
		return fmt.Errorf("report: plot: %w", err)
	}
	_, err = w.Write(buf.Bytes())
	return err
}
