package chart

import (
	"bytes"
	"fmt"
	"image/color"
	"io"
	"math"
	"path/filepath"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/internal/report/ticks"
)

const (
	plotWidth  = 9 * vg.Inch
	plotHeight = 5.5 * vg.Inch
	plotMargin = vg.Length(14) // points
	maxYTicks  = 6
)

// PlotFormat returns the image format for the extension of path: "svg" or "png".
func PlotFormat(path string) (string, error) {
	switch ext := strings.ToLower(filepath.Ext(path)); ext {
	case ".svg", ".png":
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
	for i, l := range lines {
		if err := l.draw(p, l.name(lines), i); err != nil {
			return fmt.Errorf("plot: %w", err)
		}
	}
	return writeImage(w, p, plotHeight, format)
}

// writeImage writes p as "svg" or "png".
func writeImage(w io.Writer, p *plot.Plot, height vg.Length, format string) error {
	image, err := draw.NewFormattedCanvas(plotWidth, height, format)
	if err != nil {
		return fmt.Errorf("plot: %w", err)
	}
	p.Draw(draw.Crop(draw.New(image), plotMargin, -1.5*plotMargin, plotMargin, -plotMargin))
	var buf bytes.Buffer // the plotting libraries drop some write errors
	if _, err := image.WriteTo(&buf); err != nil {
		return fmt.Errorf("plot: %w", err)
	}
	_, err = w.Write(buf.Bytes())
	return err
}

// newPlot sets title, axes and legend.
func newPlot(r *bench.Report, lines []line) *plot.Plot {
	p := plot.New()
	title, subtitle := titles(r, lines)
	p.Title.Text = title + "\n" + subtitle
	p.X.Label.Text = "message size (bytes; K, M, G are binary)"
	p.Y.Label.Text = "bus bandwidth (GB/s, 10^9 bytes per second)"
	p.X.Scale = plot.LogScale{}
	p.X.Tick.Marker = SizeTicks{}
	p.Y.Tick.Marker = plot.TickerFunc(func(lo, hi float64) []plot.Tick { return ticks.Round[plot.Tick](lo, hi, maxYTicks) })
	p.X.Min, p.X.Max, p.Y.Max = extent(lines)
	p.Y.Min = 0
	p.Legend.Top, p.Legend.Left = true, true
	p.Legend.TextStyle.Font.Size = 11
	p.Legend.Padding = vg.Points(3)
	p.Legend.XOffs, p.Legend.YOffs = vg.Points(10), -vg.Points(6)
	p.Legend.ThumbnailWidth = vg.Points(28)
	style(p)
	return p
}

// titles returns the title and subtitle. Attributes common to all lines appear here instead of in
// the legend.
func titles(r *bench.Report, lines []line) (title, subtitle string) {
	setup := r.Config
	var shared []string
	for _, part := range []func(line) string{line.collectiveName, line.typeName, line.opName} {
		if all := distinct(lines, part); len(all) == 1 && all[0] != "none" {
			shared = append(shared, all[0])
		}
	}
	title = strings.Join(append(shared, plural.Count(setup.Ranks, "rank")+" over "+setup.Transport), ", ")
	algorithm := "algorithm " + setup.Algorithm
	if ran := r.Algorithms(); setup.Algorithm != "auto" && ran != "" {
		algorithm = ran // the algorithms that actually ran
	}
	subtitle = fmt.Sprintf("%s; %s; %s mode", bench.RanksPerHost(setup.Devices), algorithm, setup.Mode)
	return title, subtitle
}

// style sets the fonts and padding.
func style(p *plot.Plot) {
	p.Title.TextStyle.Font.Size = 13
	p.Title.Padding = vg.Points(10)
	for _, a := range []*plot.Axis{&p.X, &p.Y} {
		a.Label.TextStyle.Font.Size = 12
		a.Label.Padding = vg.Points(6)
		a.Tick.Label.Font.Size = 11
	}
	for _, f := range []*font.Font{
		&p.Title.TextStyle.Font, &p.X.Label.TextStyle.Font, &p.Y.Label.TextStyle.Font,
		&p.X.Tick.Label.Font, &p.Y.Tick.Label.Font, &p.Legend.TextStyle.Font,
	} {
		f.Variant = "Sans"
	}
}

// grid returns a light background grid.
func grid() *plotter.Grid {
	g := plotter.NewGrid()
	g.Vertical.Color, g.Horizontal.Color = color.Gray{0xd8}, color.Gray{0xd8}
	return g
}

// Palette is the Okabe-Ito colorblind-safe palette.
var Palette = []color.RGBA{
	{0x00, 0x72, 0xb2, 0xff}, {0xd5, 0x5e, 0x00, 0xff}, {0x00, 0x9e, 0x73, 0xff}, {0xcc, 0x79, 0xa7, 0xff},
	{0xe6, 0x9f, 0x00, 0xff}, {0x56, 0xb4, 0xe9, 0xff}, {0x00, 0x00, 0x00, 0xff},
}

// draw adds l to p as the i-th line. Out-of-place lines are solid with filled markers; in-place
// lines are dashed with hollow markers of the same color.
func (l line) draw(p *plot.Plot, name string, i int) error {
	curve, dots, err := plotter.NewLinePoints(l.points)
	if err != nil {
		return err
	}
	c := Palette[i/2%len(Palette)]
	curve.Color, curve.Width = c, vg.Points(1.8)
	dots.Color, dots.Radius, dots.Shape = c, vg.Points(3), draw.CircleGlyph{}
	if l.placement == "in place" {
		curve.Dashes = []vg.Length{vg.Points(5), vg.Points(3)}
		dots.Shape = draw.RingGlyph{}
		dots.Radius = vg.Points(4)
	}
	p.Add(curve, dots)
	p.Legend.Add(name, curve, dots)
	return nil
}

// line is one curve of bus bandwidth against message size.
type line struct {
	collective, typ, op, placement string
	points                         plotter.XYs
}

// linesOf groups results into lines in order of first appearance, skipping undefined bandwidths.
func linesOf(results []bench.Result) []line {
	var lines []line
	index := map[[4]string]int{}
	for _, r := range results {
		if r.Size == 0 {
			continue // cannot be shown on a logarithmic axis
		}
		for _, half := range []struct {
			name string
			m    bench.Measurement
		}{{"out of place", r.OutOfPlace}, {"in place", r.InPlace}} {
			if math.IsNaN(float64(half.m.BusBW)) || half.m.Separate {
				continue
			}
			key := [4]string{r.Collective, r.Type, r.Op, half.name}
			if _, ok := index[key]; !ok {
				index[key] = len(lines)
				lines = append(lines, line{collective: r.Collective, typ: r.Type, op: r.Op, placement: half.name})
			}
			l := &lines[index[key]]
			l.points = append(l.points, plotter.XY{X: float64(r.Size), Y: float64(half.m.BusBW)})
		}
	}
	return lines
}

func (l line) collectiveName() string { return l.collective }
func (l line) typeName() string       { return l.typ }
func (l line) opName() string         { return l.op }

// name returns the legend entry of l, omitting attributes that all lines share.
func (l line) name(lines []line) string {
	var parts []string
	for _, part := range []func(line) string{line.collectiveName, line.typeName, line.opName} {
		if text := part(l); text != "none" && len(distinct(lines, part)) > 1 {
			parts = append(parts, text)
		}
	}
	return strings.Join(append(parts, l.placement), " ")
}

// distinct returns the distinct values of part among lines, in order of first appearance.
func distinct(lines []line, part func(line) string) []string {
	var all []string
	seen := map[string]bool{}
	for _, l := range lines {
		if v := part(l); !seen[v] {
			seen[v] = true
			all = append(all, v)
		}
	}
	return all
}

// extent returns the axis ranges, leaving headroom above the highest bandwidth.
func extent(lines []line) (xMin, xMax, yMax float64) {
	xMin, xMax = math.Inf(1), math.Inf(-1)
	for _, l := range lines {
		for _, p := range l.points {
			xMin, xMax, yMax = min(xMin, p.X), max(xMax, p.X), max(yMax, p.Y)
		}
	}
	if len(lines) == 0 {
		return 1, 2, 1
	}
	if xMin == xMax {
		xMin, xMax = xMin/2, xMax*2
	}
	if yMax == 0 {
		yMax = 1
	}
	return xMin, xMax, yMax * 1.15
}

// SizeTicks marks powers of two on a logarithmic axis, as 1K or 64M, and labels
// about ten of them.
type SizeTicks struct{}

// Ticks implements plot.Ticker.
func (SizeTicks) Ticks(lo, hi float64) []plot.Tick {
	first, last := int(math.Ceil(math.Log2(lo))), int(math.Floor(math.Log2(hi)))
	every := max(1, (last-first+9)/10)
	var ticks []plot.Tick
	for e := first; e <= last; e++ {
		t := plot.Tick{Value: math.Exp2(float64(e))}
		if (e-first)%every == 0 {
			t.Label = bench.FormatSize(1 << max(e, 0))
		}
		ticks = append(ticks, t)
	}
	return ticks
}
