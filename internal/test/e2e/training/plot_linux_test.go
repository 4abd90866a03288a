package training

import (
	"bytes"
	"fmt"
	"image/color"
	"os"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/internal/report/figure"
	"github.com/ringo-ccl/ringo/internal/report/ticks"
)

var (
	lightBlue   = color.RGBA{0xc6, 0xe0, 0xf0, 0xff}
	lightOrange = color.RGBA{0xfb, 0xdf, 0xc8, 0xff}
)

// plotLoss draws the loss of a job before and after its restart over that of one process. The job lacked a rank
// from the step shrunk until the step grown.
func plotLoss(file string, reference, before, after []progress, shrunk, grown int, difference float64) error {
	const (
		bottom, top = 1, 3 // the loss of the first few steps is higher
		bandTop     = 2.4  // below the legend
	)

	p := figure.New("step", "training loss (nats per byte)")
	p.Title.Text = fmt.Sprintf("Training through two failures\nlargest difference from the loss of one process: %.6f", difference)
	p.X.Scale = plot.LinearScale{}
	p.X.Tick.Marker = plot.TickerFunc(func(lo, hi float64) []plot.Tick { return ticks.Round(lo, hi, 10) })
	p.Y.Tick.Marker = p.X.Tick.Marker
	p.Legend.XOffs = 1.5 * vg.Inch

	checkpoint, killed := after[0].step-1, len(before)+1
	bands := []struct {
		name     string
		from, to int
		color    color.Color
	}{
		{fmt.Sprintf("step %d: one rank is killed, and three go on until it is replaced", shrunk), shrunk, grown, lightBlue},
		{fmt.Sprintf("step %d: all are killed, and restart from step %d", killed, checkpoint), checkpoint, killed, lightOrange},
	}
	for _, band := range bands {
		from, to := float64(band.from), float64(band.to)
		area, err := plotter.NewPolygon(plotter.XYs{{X: from, Y: bottom}, {X: to, Y: bottom}, {X: to, Y: bandTop}, {X: from, Y: bandTop}})
		if err != nil {
			return err
		}
		area.Color = band.color
		area.Width = 0
		p.Add(area)
		p.Legend.Add(band.name, area)
	}

	curves := []struct {
		name  string
		steps []progress
		color color.Color
		width vg.Length
	}{
		{"one process, uninterrupted", reference, color.Gray{0xb0}, 4},
		{"4 hosts", before, figure.Color(0), 0.7},
		{"4 hosts, restarted", after, figure.Color(1), 0.7},
	}
	for _, curve := range curves {
		line := &plotter.Line{}
		line.Color = curve.color
		line.Width = curve.width
		for _, s := range curve.steps {
			line.XYs = append(line.XYs, plotter.XY{X: float64(s.step), Y: s.loss})
		}
		p.Add(line)
		p.Legend.Add(curve.name, line)
	}
	p.X.Min = 0
	p.Y.Min, p.Y.Max = bottom, top

	var image bytes.Buffer
	if err := figure.Write(&image, p, figure.Height, "svg"); err != nil {
		return err
	}
	return os.WriteFile(file, image.Bytes(), 0o644)
}
