package chart

import (
	"fmt"
	"image/color"
	"io"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/report/figure"
	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/internal/report/ticks"
)

const maxYTicks = 6

// PlotFormat returns the image format for the extension of path: "svg" or "png".
func PlotFormat(path string) (string, error) {
	ext := strings.ToLower(filepath.Ext(path))
	if ext == ".svg" || ext == ".png" {
		return ext[1:], nil
	}
	return "", fmt.Errorf("unsupported file extension in %q: want .svg or .png", path)
}

// Plot plots bus bandwidth against message size in format "svg" or "png". Each combination of
// collective, type and operator gets an out-of-place and an in-place curve.
func Plot(w io.Writer, r *bench.Report, format string) error {
	lines := linesOf(r.Results)
	p := newPlot(r, lines)
	p.Add(grid())
	for _, l := range lines {
		if err := l.draw(p, l.name(lines), l.colorIndex(lines)); err != nil {
			return fmt.Errorf("plot: %w", err)
		}
	}
	return figure.Write(w, p, figure.Height, format)
}

// newPlot sets the title and the axes.
func newPlot(r *bench.Report, lines []line) *plot.Plot {
	p := figure.New("message size (bytes; K, M, G are binary)", "bus bandwidth (GB/s, 10^9 bytes per second)")
	title, subtitle := titles(r, lines)
	p.Title.Text = title + "\n" + subtitle

	xMin, xMax, yMax := extent(lines)
	p.X.Min, p.X.Max = xMin, xMax
	p.Y.Tick.Marker = plot.TickerFunc(func(lo, hi float64) []plot.Tick { return ticks.Round(lo, hi, maxYTicks) })
	p.Y.Min, p.Y.Max = 0, yMax
	return p
}

// titles returns the title and subtitle. Attributes common to all lines appear here instead of in
// the legend.
func titles(r *bench.Report, lines []line) (title, subtitle string) {
	setup := r.Config
	var parts []string
	for _, attribute := range attributes {
		values := distinct(lines, attribute)
		if len(values) == 1 && values[0] != "none" {
			parts = append(parts, values[0])
		}
	}
	parts = append(parts, plural.Count(setup.Ranks, "rank")+" over "+setup.Transport)
	title = strings.Join(parts, ", ")

	algorithm := "algorithm " + setup.Algorithm
	actual := r.Algorithms()
	if setup.Algorithm != "auto" && actual != "" {
		algorithm = actual
	}
	subtitle = fmt.Sprintf("%s; %s; %s mode", bench.RanksPerHost(setup.Devices), algorithm, setup.Mode)
	return title, subtitle
}

// grid returns a light background grid.
func grid() *plotter.Grid {
	g := plotter.NewGrid()
	g.Vertical.Color = color.Gray{0xd8}
	g.Horizontal.Color = color.Gray{0xd8}
	return g
}

// line is one curve of bus bandwidth against message size.
type line struct {
	series
	points plotter.XYs
}

// series identifies a line.
type series struct{ collective, typ, op, placement string }

// The placements of a series.
const (
	outOfPlace = "out of place"
	inPlace    = "in place"
)

// attributes holds the accessors of the attributes that appear in the title if all lines share them,
// and in the legend otherwise.
var attributes = []func(line) string{
	func(l line) string { return l.collective },
	func(l line) string { return l.typ },
	func(l line) string { return l.op },
}

// linesOf groups results into lines in order of first appearance, skipping undefined bandwidths.
func linesOf(results []bench.Result) []line {
	var lines []line
	add := func(r bench.Result, placement string, m bench.Measurement) {
		if math.IsNaN(float64(m.BusBW)) || m.Separate {
			return
		}
		s := series{collective: r.Collective, typ: r.Type, op: r.Op, placement: placement}
		i := slices.IndexFunc(lines, func(l line) bool { return l.series == s })
		if i < 0 {
			i = len(lines)
			lines = append(lines, line{series: s})
		}
		lines[i].points = append(lines[i].points, plotter.XY{X: float64(r.Size), Y: float64(m.BusBW)})
	}

	for _, r := range results {
		if r.Size == 0 {
			continue // cannot be shown on a logarithmic axis
		}
		add(r, outOfPlace, r.OutOfPlace)
		add(r, inPlace, r.InPlace)
	}
	return lines
}

// colorIndex returns the index of l's color. The two placements of a measurement share one, but not every
// collective has both.
func (l line) colorIndex(lines []line) int {
	measurement := func(l line) string { return l.collective + " " + l.typ + " " + l.op }
	return slices.Index(distinct(lines, measurement), measurement(l))
}

// draw adds l to p with the given color. Out-of-place lines are solid with filled markers; in-place
// lines are dashed with hollow markers of the same color.
func (l line) draw(p *plot.Plot, name string, colorIndex int) error {
	curve, dots, err := plotter.NewLinePoints(l.points)
	if err != nil {
		return err
	}

	curve.Color = figure.Color(colorIndex)
	curve.Width = vg.Points(1.8)
	dots.Color = curve.Color
	dots.Shape = draw.CircleGlyph{}
	dots.Radius = vg.Points(3)
	if l.placement == inPlace {
		curve.Dashes = []vg.Length{vg.Points(5), vg.Points(3)}
		dots.Shape = draw.RingGlyph{}
		dots.Radius = vg.Points(4)
	}

	p.Add(curve, dots)
	p.Legend.Add(name, curve, dots)
	return nil
}

// name returns the legend entry of l, omitting attributes that all lines share.
func (l line) name(lines []line) string {
	var parts []string
	for _, attribute := range attributes {
		value := attribute(l)
		varies := len(distinct(lines, attribute)) > 1
		if varies && value != "none" {
			parts = append(parts, value)
		}
	}
	return strings.Join(append(parts, l.placement), " ")
}

// distinct returns the distinct values of an attribute among lines, in order of first appearance.
func distinct(lines []line, attribute func(line) string) []string {
	var values []string
	for _, l := range lines {
		if v := attribute(l); !slices.Contains(values, v) {
			values = append(values, v)
		}
	}
	return values
}

// extent returns the axis ranges, leaving headroom above the highest bandwidth.
func extent(lines []line) (xMin, xMax, yMax float64) {
	if len(lines) == 0 {
		return 1, 2, 1
	}

	xMin, xMax = math.Inf(1), math.Inf(-1)
	for _, l := range lines {
		for _, p := range l.points {
			xMin = min(xMin, p.X)
			xMax = max(xMax, p.X)
			yMax = max(yMax, p.Y)
		}
	}

	// An axis cannot have an empty range.
	if xMin == xMax {
		xMin, xMax = xMin/2, xMax*2
	}
	if yMax == 0 {
		yMax = 1
	}
	const headroom = 1.15
	return xMin, xMax, yMax * headroom
}
