//go:build linux

package main

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/internal/report/figure"
)

// predictedSuffix marks metrics computed by a cost model.
const predictedSuffix = ", predicted"

// draw plots one curve per metric. A prediction is dashed and has the color of its measurement.
func draw(from io.Reader, imagePath, xLabel, yLabel string) error {
	names, curves, err := readCurves(from)
	if err != nil {
		return err
	}
	p := figure.NewLogLog(xLabel, yLabel)

	var metrics []string // the index of a metric selects its color
	for _, name := range names {
		line, err := plotter.NewLine(curves[name])
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}

		metric, predicted := strings.CutSuffix(name, predictedSuffix)
		if !slices.Contains(metrics, metric) {
			metrics = append(metrics, metric)
		}
		line.Color = figure.Color(slices.Index(metrics, metric))
		line.Width = vg.Points(1.8)
		if predicted {
			line.Dashes = plotutil.Dashes(1)
		}

		p.Add(line)
		p.Legend.Add(name, line)
	}

	var image bytes.Buffer
	format := strings.TrimPrefix(filepath.Ext(imagePath), ".")
	if err := figure.Write(&image, p, figure.Height, format); err != nil {
		return err
	}
	return os.WriteFile(imagePath, image.Bytes(), 0o644)
}

// readCurves reads METRIC,X,Y lines. It returns the metrics in order of first appearance, and their
// points.
func readCurves(from io.Reader) ([]string, map[string]plotter.XYs, error) {
	lines, err := csv.NewReader(from).ReadAll()
	if err != nil {
		return nil, nil, err
	}

	var names []string
	curves := map[string]plotter.XYs{}
	for _, fields := range lines {
		if len(fields) != 3 {
			return nil, nil, fmt.Errorf("invalid line %q: want METRIC,X,Y", fields)
		}
		name := fields[0]
		x, xErr := strconv.ParseFloat(fields[1], 64)
		y, yErr := strconv.ParseFloat(fields[2], 64)
		offLogAxis := x <= 0 || y <= 0
		if xErr != nil || yErr != nil || offLogAxis {
			return nil, nil, fmt.Errorf("invalid line %q: want two positive numbers after the metric", fields)
		}

		if curves[name] == nil {
			names = append(names, name)
		}
		curves[name] = append(curves[name], plotter.XY{X: x, Y: y})
	}
	return names, curves, nil
}
