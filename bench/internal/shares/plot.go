package main

import (
	"fmt"
	"image/color"
	"io"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/text"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/internal/report/figure"
)

// Lengths on the x axis, on which the centers of the networks are 1 apart.
const (
	barWidth    = 0.115
	legendWidth = 1.05
)

// legendOffset is the distance of the legend from the y axis. It puts the legend just to the right of the bars of four
// networks.
const legendOffset = 5.9 * vg.Inch

// draw writes a group of bars for each network, in format "svg" or "png".
func draw(w io.Writer, format string, networks []network) error {
	p := plot.New()
	p.Title.Text = "AllReduce on emulated networks (median and 95% interval; higher is better)"
	p.Y.Label.Text = "% of the possible speed"

	// A viewer may substitute a font that is up to a sixth wider. Each label of the legend is therefore to the right of its
	// color, where it can grow into the margin.
	p.Legend.Top = true
	p.Legend.Left = true
	p.Legend.XOffs = legendOffset
	p.Legend.ThumbnailWidth = vg.Points(10)
	p.Legend.TextStyle.Font.Size = 10
	p.Legend.Padding = vg.Points(4)

	var names []string
	inLegend := make([]*plotter.Polygon, len(allSeries))
	for group, n := range networks {
		names = append(names, n.name+"\n"+n.conditions)

		present := n.presentSeries()
		for position, i := range present {
			offset := float64(position) - float64(len(present)-1)/2
			bar, err := addBar(p, float64(group)+offset*barWidth, n.results[i].Share, allSeries[i].fill())
			if err != nil {
				return err
			}
			inLegend[i] = bar
		}
	}
	for i, bar := range inLegend {
		if bar != nil {
			p.Legend.Add(allSeries[i].label, bar)
		}
	}

	p.NominalX(names...)
	p.X.Min = -0.5
	p.X.Max = float64(len(networks)) - 0.5 + legendWidth
	p.Y.Max = 105 // leaves room for a label
	p.Y.Tick.Marker = plot.TickerFunc(percentTicks)
	return figure.Write(w, p, 4.4*vg.Inch, format)
}

// presentSeries returns the indexes in allSeries of those for which n has a result.
func (n network) presentSeries() []int {
	var present []int
	for i, r := range n.results {
		if r.Configuration != "" {
			present = append(present, i)
		}
	}
	return present
}

// addBar draws a share at x, with its interval and its value.
func addBar(p *plot.Plot, x float64, s share, fill color.Color) (*plotter.Polygon, error) {
	median, low, high := 100*s.Median, 100*s.Low, 100*s.High
	left, right := x-barWidth/2, x+barWidth/2

	bar, err := plotter.NewPolygon(plotter.XYs{{X: left}, {X: left, Y: median}, {X: right, Y: median}, {X: right}})
	if err != nil {
		return nil, err
	}
	bar.Color = fill
	bar.LineStyle.Color = color.White

	whisker, err := plotter.NewYErrorBars(plotutil.ErrorPoints{
		XYs:     plotter.XYs{{X: x, Y: median}},
		YErrors: plotter.YErrors{{Low: median - low, High: high - median}},
	})
	if err != nil {
		return nil, err
	}

	value, err := plotter.NewLabels(plotter.XYLabels{
		XYs:    plotter.XYs{{X: x, Y: high}},
		Labels: []string{fmt.Sprintf("%.0f", median)},
	})
	if err != nil {
		return nil, err
	}
	value.Offset.Y = vg.Points(3)
	value.TextStyle[0].XAlign = text.XCenter
	value.TextStyle[0].Font.Variant = "Sans"
	value.TextStyle[0].Font.Size = 8.5 // two digits fit the width of a bar even in a font that is a sixth wider

	p.Add(bar, whisker, value)
	return bar, nil
}

// fill returns the color of the bars of s.
func (s series) fill() color.Color {
	c := color.NRGBAModel.Convert(figure.Color(s.color)).(color.NRGBA)
	if s.pale {
		c.A = 0x70
	}
	return c
}

func percentTicks(_, _ float64) []plot.Tick {
	var ticks []plot.Tick
	for percent := 0; percent <= 100; percent += 25 {
		ticks = append(ticks, plot.Tick{Value: float64(percent), Label: fmt.Sprint(percent)})
	}
	return ticks
}
