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
		if !hasTimeline(row) {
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

// hasTimeline reports whether every rank recorded an operation in row.
func hasTimeline(row bench.Result) bool {
	if row.Pipeline == nil {
		return false
	}
	records := row.Pipeline.Timeline
	return len(records) > 0 && !slices.Contains(records, nil)
}

const (
	laneHeight  = vg.Length(13)  // points
	laneGap     = 0.12           // margin above and below a bar, as a fraction of the lane
	barGap      = vg.Length(0.4) // points between adjacent bars, and the minimum width of a bar
	frameHeight = 1.6 * vg.Inch  // for the title, the x axis and the margins
)

func drawTimeline(w io.Writer, lanes bars, title, format string) error {
	p := plot.New()
	p.Title.Text = title
	style(p)

	p.X.Label.Text = "time (us)"
	p.X.Min = 0
	origin := lanes.origin()
	for _, lane := range lanes {
		for _, s := range lane {
			p.X.Max = max(p.X.Max, microsecondsSince(origin, s.End))
		}
	}

	p.Y.Min, p.Y.Max = 0, float64(len(lanes))
	p.Y.Tick.Marker = lanes.stageLabels()
	p.Y.Tick.Length = 0

	p.Add(lanes)
	return writeImage(w, p, frameHeight+laneHeight*vg.Length(len(lanes)), format)
}

// microsecondsSince returns the x coordinate of t.
func microsecondsSince(origin, t observe.Time) float64 {
	return float64(t.Sub(origin).Nanoseconds()) / 1e3
}

// bars draws lanes, each sub-chunk as a rectangle. No lane is empty, and all its spans have one stage.
type bars []observe.Spans

// center returns the y coordinate of the center of lane i. Lane 0 is at the top.
func (b bars) center(i int) float64 { return float64(len(b)-i) - 0.5 }

// origin returns the start of the first span.
func (b bars) origin() observe.Time {
	earliest := slices.MinFunc(b, func(x, y observe.Spans) int { return cmp.Compare(x[0].Start, y[0].Start) })
	return earliest[0].Start
}

// stageLabels returns a tick with the name of each stage at its first lane.
func (b bars) stageLabels() plot.ConstantTicks {
	var labels plot.ConstantTicks
	for i, lane := range b {
		stage := lane[0].Stage
		if i == 0 || b[i-1][0].Stage != stage {
			labels = append(labels, plot.Tick{Value: b.center(i), Label: stage.String()})
		}
	}
	return labels
}

// Plot implements plot.Plotter.
func (b bars) Plot(c draw.Canvas, p *plot.Plot) {
	origin := b.origin()
	x, y := p.Transforms(&c)
	for i, lane := range b {
		fill := Palette[int(lane[0].Stage)%len(Palette)]
		low := y(b.center(i) - 0.5 + laneGap)
		high := y(b.center(i) + 0.5 - laneGap)

		for _, s := range lane {
			left := x(microsecondsSince(origin, s.Start))
			right := x(microsecondsSince(origin, s.End))
			right = max(right-barGap, left+barGap)
			c.FillPolygon(fill, []vg.Point{{X: left, Y: low}, {X: left, Y: high}, {X: right, Y: high}, {X: right, Y: low}})
		}
	}
}
