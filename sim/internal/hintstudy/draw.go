package main

import (
	"errors"
	"fmt"
	"image/color"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/sim/report"
)

var colors = report.Colors[1:] // skip the color of hint level "none"

// points plots JCT reductions and their confidence intervals in percent.
type points struct {
	at     []float64
	values []report.Difference
}

func (p points) Len() int                { return len(p.at) }
func (p points) XY(i int) (x, y float64) { return p.at[i], 100 * p.values[i].Mean }
func (p points) YError(i int) (low, up float64) {
	return 100 * (p.values[i].Mean - p.values[i].Low), 100 * (p.values[i].High - p.values[i].Mean)
}

// intervals returns the error bars for p.
func (p points) intervals() (*plotter.YErrorBars, error) {
	bars, err := plotter.NewYErrorBars(p)
	if err == nil {
		bars.Color = color.RGBA{90, 90, 90, 255}
	}
	return bars, err
}

// pitch is the distance between adjacent groups of bars.
const pitch = 54 * vg.Inch / 72

// drawPolicies draws a bar chart with a group per policy and a bar per hint level.
func drawPolicies(s *series, name string) error {
	p := plot.New()
	p.Title.Text = "Mean JCT reduction relative to a non-consolidating baseline (includes overloaded runs)"
	p.Y.Label.Text = "JCT reduction (%), 95% CI"
	p.Legend.Top = true
	width := pitch * 2 / 3 / vg.Length(len(s.levels()))
	for i, level := range s.levels() {
		all := points{}
		heights := plotter.Values{}
		offset := float64(i) - float64(len(s.levels())-1)/2
		for n, k := range s.order {
			all.at, all.values = append(all.at, float64(n)+offset*float64(width/pitch)), append(all.values, s.reduction(k, level))
			heights = append(heights, 100*all.values[n].Mean)
		}
		bars, err := plotter.NewBarChart(heights, width)
		if err != nil {
			return err
		}
		bars.LineStyle.Width, bars.Color, bars.Offset = 0, colors[i%len(colors)], vg.Length(offset)*width
		whiskers, err := all.intervals()
		if err != nil {
			return err
		}
		p.Add(bars, whiskers)
		p.Legend.Add(level, bars)
	}
	var names []string
	for _, k := range s.order {
		names = append(names, k.policy)
	}
	p.NominalX(names...)
	p.X.Min, p.X.Max = -0.5, float64(len(names))-0.5
	return save(name, vg.Length(len(names))*pitch+vg.Inch, 4*vg.Inch, []*plot.Plot{p})
}

// drawLinks plots JCT reduction against link speed, with a panel per policy and job mix and a line
// per load.
func drawLinks(s *series, name string) error {
	var policies, mixes, loads []string
	panels := map[string]*plot.Plot{}
	lines := map[string]points{}
	var ticks []plot.Tick
	var order []string
	for _, k := range s.order {
		mix, load, _ := strings.Cut(k.workload, ",")
		load, _, _ = strings.Cut(load, ",")
		if !slices.Contains(policies, k.policy) {
			policies = append(policies, k.policy)
		}
		if !slices.Contains(mixes, mix) {
			mixes = append(mixes, mix)
		}
		if !slices.Contains(loads, load) {
			loads = append(loads, load)
		}
		if tick := (plot.Tick{Value: k.gbits, Label: fmt.Sprint(k.gbits)}); !slices.Contains(ticks, tick) {
			ticks = append(ticks, tick)
		}
		line := k.policy + "/" + mix + "/" + load
		all, known := lines[line]
		if !known {
			order = append(order, line)
		}
		lines[line] = points{append(all.at, k.gbits), append(all.values, s.reduction(k, s.levels()[0]))}
	}
	for _, line := range order {
		panel, load := line[:strings.LastIndex(line, "/")], line[strings.LastIndex(line, "/")+1:]
		p := panels[panel]
		if p == nil {
			p = plot.New()
			p.Title.Text = strings.Replace(panel, "/", ", workload: ", 1)
			p.X.Label.Text, p.Y.Label.Text = "NIC bandwidth (Gbit/s)", "JCT reduction (%)"
			p.X.Scale, p.X.Tick.Marker = plot.LogScale{}, plot.ConstantTicks(ticks)
			p.Y.Min, p.Y.Max = -50, 100
			p.Legend.Top = true
			panels[panel] = p
		}
		drawn, _, err := plotter.NewLinePoints(lines[line])
		if err != nil {
			return err
		}
		whiskers, err := lines[line].intervals()
		if err != nil {
			return err
		}
		drawn.Color, drawn.Width = colors[slices.Index(loads, load)%len(colors)], vg.Points(2)
		p.Add(drawn, whiskers)
		p.Legend.Add(load, drawn)
	}
	tiles := make([][]*plot.Plot, len(mixes))
	for i, mix := range mixes {
		for _, policy := range policies {
			tiles[i] = append(tiles[i], panels[policy+"/"+mix])
		}
	}
	return save(name, vg.Length(len(policies))*3.2*vg.Inch, vg.Length(len(mixes))*2.6*vg.Inch, tiles...)
}

// save writes a grid of plots to a file. The file extension selects the format.
func save(name string, width, height vg.Length, rows ...[]*plot.Plot) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	err = report.Draw(f, width, height, strings.TrimPrefix(filepath.Ext(name), "."), rows...)
	return errors.Join(err, f.Close())
}
