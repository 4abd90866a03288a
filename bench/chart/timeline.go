package chart

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/report/figure"
	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/internal/report/ticks"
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
// The formats "svg" and "png" produce a Gantt chart of rank 0 with one track per concurrent sub-chunk
// in each stage. "json" is a trace of all ranks; see [observe.Write].
func WriteTimeline(w io.Writer, r *bench.Report, format string) error {
	for _, row := range slices.Backward(r.Results) {
		if !hasTimeline(row) {
			continue
		}
		if format == "json" {
			return observe.Write(w, row.Pipeline.Timeline...)
		}

		tracks := row.Pipeline.Timeline[0].Spans.Tracks()
		if len(tracks) == 0 {
			continue
		}
		title := fmt.Sprintf("Sub-chunks on rank 0 during one %s of %s\n%s over %s; algorithm %s",
			row.Collective, bench.FormatSize(row.Size), plural.Count(r.Config.Ranks, "rank"), r.Config.Transport, row.Algorithm)
		return drawTimeline(w, tracks, title, format)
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
	trackHeight = vg.Length(20)  // points
	trackGap    = 0.12           // margin above and below a bar, as a fraction of the track
	barGap      = vg.Length(1.5) // points between adjacent bars
	minBarWidth = vg.Length(0.6) // points
	frameHeight = 2.2 * vg.Inch  // for the title, the x axis, the caption and the margins
	maxXTicks   = 10
)

const timelineCaption = `Each bar is one sub-chunk in one stage. Sub-chunks that overlap in a stage get separate tracks.
A send or receive lasts from posting to completion, so it includes the wait for the peer.`

func drawTimeline(w io.Writer, tracks bars, title, format string) error {
	p := plot.New()
	p.Title.Text = title

	_, unitName := tracks.timeUnit()
	p.X.Label.Text = "time (" + unitName + ")\n\n" + timelineCaption
	p.X.Min, p.X.Max = 0, tracks.timeAxis()(tracks.end())
	p.X.Tick.Marker = plot.TickerFunc(func(lo, hi float64) []plot.Tick { return ticks.Round(lo, hi, maxXTicks) })

	p.Y.Min, p.Y.Max = 0, float64(len(tracks))
	p.Y.Tick.Marker = tracks.labels()
	p.Y.Tick.Length = 0

	p.Add(tracks)
	return figure.Write(w, p, frameHeight+trackHeight*vg.Length(len(tracks)), format)
}

// bars draws tracks, each sub-chunk as a rectangle. No track is empty, and all its spans have one stage.
type bars []observe.Spans

// center returns the y coordinate of the center of track i. Track 0 is at the top.
func (b bars) center(i int) float64 { return float64(len(b)-i) - 0.5 }

// origin returns the start of the first span.
func (b bars) origin() observe.Time {
	earliest := slices.MinFunc(b, func(x, y observe.Spans) int { return cmp.Compare(x[0].Start, y[0].Start) })
	return earliest[0].Start
}

// end returns the end of the last span.
func (b bars) end() observe.Time {
	var latest observe.Time
	for _, track := range b {
		latest = max(latest, track[len(track)-1].End)
	}
	return latest
}

// timeUnit returns the unit of the x axis and its name.
func (b bars) timeUnit() (unit time.Duration, name string) {
	if b.end().Sub(b.origin()) < time.Millisecond {
		return time.Microsecond, "microseconds"
	}
	return time.Millisecond, "milliseconds"
}

// timeAxis returns a function that converts a time to its x coordinate.
func (b bars) timeAxis() func(observe.Time) float64 {
	origin := b.origin()
	unit, _ := b.timeUnit()
	return func(t observe.Time) float64 { return float64(t.Sub(origin)) / float64(unit) }
}

// labels returns a tick for each track, such as "send, track 2", or "reduce" for a stage's only track.
func (b bars) labels() plot.ConstantTicks {
	total := map[observe.Stage]int{}
	for _, track := range b {
		total[track[0].Stage]++
	}

	var labels plot.ConstantTicks
	seen := map[observe.Stage]int{}
	for i, track := range b {
		stage := track[0].Stage
		seen[stage]++
		label := stage.String()
		if total[stage] > 1 {
			label = fmt.Sprintf("%s, track %d", stage, seen[stage])
		}
		labels = append(labels, plot.Tick{Value: b.center(i), Label: label})
	}
	return labels
}

// Plot implements plot.Plotter.
func (b bars) Plot(c draw.Canvas, p *plot.Plot) {
	timeAxis := b.timeAxis()
	x, y := p.Transforms(&c)
	for i, track := range b {
		fill := figure.Color(int(track[0].Stage))
		low := y(b.center(i) - 0.5 + trackGap)
		high := y(b.center(i) + 0.5 - trackGap)

		for _, s := range track {
			left := x(timeAxis(s.Start))
			right := x(timeAxis(s.End))
			right = max(right-barGap, left+minBarWidth)
			c.FillPolygon(fill, []vg.Point{{X: left, Y: low}, {X: left, Y: high}, {X: right, Y: high}, {X: right, Y: low}})
		}
	}
}
