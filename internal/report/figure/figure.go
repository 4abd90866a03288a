// Package figure gives the charts of all benchmarks the same axes, colors and fonts.
package figure

import (
	"bytes"
	"fmt"
	"image/color"
	"io"
	"math"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
)

// Height suits a chart of curves.
const Height = 5.5 * vg.Inch

const (
	width  = 9 * vg.Inch
	margin = vg.Length(14) // points
)

// New returns an empty chart whose x axis is logarithmic and marks the powers of two.
func New(xLabel, yLabel string) *plot.Plot {
	p := plot.New()
	p.X.Label.Text = xLabel
	p.X.Scale = plot.LogScale{}
	p.X.Tick.Marker = sizeTicks{}
	p.Y.Label.Text = yLabel

	p.Legend.Top = true
	p.Legend.Left = true
	p.Legend.TextStyle.Font.Size = 11
	p.Legend.Padding = vg.Points(3)
	p.Legend.XOffs, p.Legend.YOffs = vg.Points(10), -vg.Points(6)
	p.Legend.ThumbnailWidth = vg.Points(28)
	return p
}

// NewLogLog is like [New], but the y axis is logarithmic too.
func NewLogLog(xLabel, yLabel string) *plot.Plot {
	p := New(xLabel, yLabel)
	p.Y.Scale = plot.LogScale{}
	p.Y.Tick.Marker = plot.LogTicks{Prec: -1}
	return p
}

// Write writes p in the common style, in format "svg" or "png".
func Write(w io.Writer, p *plot.Plot, height vg.Length, format string) error {
	image, err := draw.NewFormattedCanvas(width, height, format)
	if err != nil {
		return fmt.Errorf("plot: %w", err)
	}

	// The margins need a background too, or a dark page would hide the text that reaches into them.
	whole := draw.New(image)
	whole.SetColor(color.White)
	whole.Fill(whole.Rectangle.Path())

	canvas := draw.Crop(whole, margin, -1.5*margin, margin, -margin) // left, right, bottom, top
	style(p)
	p.Draw(canvas)

	var buf bytes.Buffer // the plotting libraries drop some write errors
	if _, err := image.WriteTo(&buf); err != nil {
		return fmt.Errorf("plot: %w", err)
	}
	data := buf.Bytes()
	if format == "svg" {
		// Few readers have the font for which the text was laid out. Arial and Helvetica have the same widths.
		const family = "font-family:Liberation Sans"
		data = bytes.ReplaceAll(data, []byte(family), []byte(family+",Arial,Helvetica,sans-serif"))
	}
	_, err = w.Write(data)
	return err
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

	fonts := []*font.Font{
		&p.Title.TextStyle.Font, &p.X.Label.TextStyle.Font, &p.Y.Label.TextStyle.Font,
		&p.X.Tick.Label.Font, &p.Y.Tick.Label.Font, &p.Legend.TextStyle.Font,
	}
	for _, f := range fonts {
		f.Variant = "Sans"
	}
}

// palette is the Okabe-Ito colorblind-safe palette.
var palette = []color.RGBA{
	{0x00, 0x72, 0xb2, 0xff}, {0xd5, 0x5e, 0x00, 0xff}, {0x00, 0x9e, 0x73, 0xff}, {0xcc, 0x79, 0xa7, 0xff},
	{0xe6, 0x9f, 0x00, 0xff}, {0x56, 0xb4, 0xe9, 0xff}, {0x00, 0x00, 0x00, 0xff},
}

// Color returns the color of the i-th series. The colors repeat if there are many.
func Color(i int) color.Color { return palette[i%len(palette)] }

// sizeTicks marks powers of two on a logarithmic axis, as 1K or 64M, and labels
// about ten of them.
type sizeTicks struct{}

// Ticks implements plot.Ticker.
func (sizeTicks) Ticks(lo, hi float64) []plot.Tick {
	firstExponent := int(math.Ceil(math.Log2(lo)))
	lastExponent := int(math.Floor(math.Log2(hi)))
	labelEvery := max(1, (lastExponent-firstExponent+9)/10) // a tenth of the range, rounded up

	var list []plot.Tick
	for e := firstExponent; e <= lastExponent; e++ {
		t := plot.Tick{Value: math.Exp2(float64(e))}
		if (e-firstExponent)%labelEvery == 0 {
			t.Label = bytesize.Short(1 << max(e, 0))
		}
		list = append(list, t)
	}
	return list
}
