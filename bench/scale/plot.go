//go:build linux

package main

import (
	"encoding/csv"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/bench/chart"
)

// draw plots one curve per metric. A prediction is dashed and has the color of its measurement.
func draw(from io.Reader, imagePath, xLabel, yLabel string) error {
	lines, err := csv.NewReader(from).ReadAll()
	if err != nil {
		return err
	}
	var names []string
	curves := map[string]plotter.XYs{}
	for _, l := range lines {
		if len(l) != 3 {
			return fmt.Errorf("invalid line %q: want METRIC,X,Y", l)
		}
		ranks, err1 := strconv.ParseFloat(l[1], 64)
		value, err2 := strconv.ParseFloat(l[2], 64)
		if err1 != nil || err2 != nil || ranks <= 0 || value <= 0 {
			return fmt.Errorf("invalid line %q: want two positive numbers after the metric", l)
		}
		if curves[l[0]] == nil {
			names = append(names, l[0])
		}
		curves[l[0]] = append(curves[l[0]], plotter.XY{X: ranks, Y: value})
	}
	p := plot.New()
	p.X.Label.Text, p.Y.Label.Text = xLabel, yLabel
	p.X.Scale, p.Y.Scale = plot.LogScale{}, plot.LogScale{}
	p.X.Tick.Marker, p.Y.Tick.Marker = chart.SizeTicks{}, plot.LogTicks{Prec: -1}
	p.Legend.Top, p.Legend.Left = true, true
	var colors []string
	for _, name := range names {
		line, err := plotter.NewLine(curves[name])
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		metric, predicted := strings.CutSuffix(name, predictedSuffix)
		if !slices.Contains(colors, metric) {
			colors = append(colors, metric)
		}
		line.Color, line.Width = chart.Palette[slices.Index(colors, metric)%len(chart.Palette)], vg.Points(1.8)
		if predicted {
			line.Dashes = plotutil.Dashes(1)
		}
		p.Add(line)
		p.Legend.Add(name, line)
	}
	return p.Save(9*vg.Inch, 5.5*vg.Inch, imagePath)
}

// predictedSuffix marks metrics computed by a cost model.
const predictedSuffix = ", predicted"
