package chart

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/observe"
)

// ErrNoTimeline is returned by [WriteTimeline] if the run recorded no spans.
var ErrNoTimeline = errors.New("chart: no timeline: the ranks moved no data")

// TimelineFormat returns the format for the extension of path: "json", "svg" or "png".
func TimelineFormat(path string) (string, error) {
	if strings.EqualFold(filepath.Ext(path), ".json") {
		return "json", nil
	}
	format, err := PlotFormat(path)
	if err != nil {
		err = fmt.Errorf("unsupported file extension in %q: want .json, .svg or .png", path)
	}
	return format, err
}

// WriteTimeline writes the sub-chunk timeline of the last iteration of the last row that has one.
// The formats "svg" and "png" produce a Gantt chart of rank 0 with one lane per concurrent sub-chunk
// in each stage. "json" is a trace of all ranks; see [observe.WritePerfetto].
func WriteTimeline(w io.Writer, r *bench.Report, format string) error {
	for _, row := range slices.Backward(r.Results) {
		if row.Pipeline == nil || len(row.Pipeline.Timeline) == 0 || slices.Contains(row.Pipeline.Timeline, nil) {
			continue
		}
		if format == "json" {
			return observe.WritePerfetto(w, row.Pipeline.Timeline)
		}
		lanes := row.Pipeline.Timeline[0].Spans.Lanes()
		if len(lanes) == 0 {
			continue
		}
		title := fmt.Sprintf("Sub-chunks on rank 0 during one %s of %s\n%s over %s; algorithm %s",
			row.Collective, bench.FormatSize(row.Size), plural.Count(r.Config.Ranks, "rank"), r.Config.Transport, row.Algorithm)
		return drawTimeline(w, lanes, title, format)
	}
	return ErrNoTimeline
}

const (
	laneHeight = vg.Length(13) // points
	laneGap    = 0.12          // margin above and below a bar, as a fraction of the lane
)

func drawTimeline(w io.Writer, lanes []observe.Spans, title, format string) error {
	p := plot.New()
	p.Title.Text = title
	p.X.Label.Text = "time (us)"
	style(p)
	p.Y.Min, p.Y.Max = 0, float64(len(lanes))
	origin := bars(lanes).origin()
	var ticks plot.ConstantTicks
	for i, l := range lanes {
		for _, s := range l {
			p.X.Max = max(p.X.Max, microsecondsSince(origin, s.End))
		}
		if i == 0 || lanes[i-1][0].Stage != l[0].Stage {
			ticks = append(ticks, plot.Tick{Value: heightOf(lanes, i), Label: l[0].Stage.String()})
		}
	}
	p.X.Min, p.Y.Tick.Marker, p.Y.Tick.Length = 0, ticks, 0
	p.Add(bars(lanes))
	return writeImage(w, p, 1.6*vg.Inch+laneHeight*vg.Length(len(lanes)), format)
}

// microsecondsSince returns the x coordinate of t.
func microsecondsSince(origin, t observe.Time) float64 {
	return float64(t.Sub(origin).Nanoseconds()) / 1e3
}

// heightOf returns the y coordinate of the center of lane i. Lane 0 is at the top.
func heightOf(lanes []observe.Spans, i int) float64 { return float64(len(lanes)-i) - 0.5 }

// bars draws lanes, each sub-chunk as a rectangle.
type bars []observe.Spans

// origin returns the start of the first span.
func (b bars) origin() observe.Time {
	return slices.MinFunc(b, func(x, y observe.Spans) int { return cmp.Compare(x[0].Start, y[0].Start) })[0].Start
}

func (b bars) Plot(c draw.Canvas, p *plot.Plot) {
	origin := b.origin()
	x, y := p.Transforms(&c)
	for i, l := range b {
		low, high := y(heightOf(b, i)-0.5+laneGap), y(heightOf(b, i)+0.5-laneGap)
		for _, s := range l {
			left, right := x(microsecondsSince(origin, s.Start)), x(microsecondsSince(origin, s.End))
			right = max(right-vg.Points(0.4), left+vg.Points(0.4)) // Leave a gap between adjacent bars.
			c.FillPolygon(Palette[int(l[0].Stage)%len(Palette)],
				[]vg.Point{{X: left, Y: low}, {X: left, Y: high}, {X: right, Y: high}, {X: right, Y: low}})
		}
	}
}
