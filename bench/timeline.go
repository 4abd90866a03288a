package bench

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"

	"github.com/ringo-ccl/ringo/allreduce"
)

// ErrNoTimeline is returned by [WriteTimeline] if the run recorded no messages.
var ErrNoTimeline = errors.New("bench: no timeline: ranks use shared memory and send no messages")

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
// The formats "svg" and "png" produce a Gantt chart with one lane per concurrent sub-chunk in each
// stage. "json" is the Trace Event Format of ui.perfetto.dev and chrome://tracing.
func WriteTimeline(w io.Writer, r *Report, format string) error {
	for _, row := range slices.Backward(r.Results) {
		if row.Pipeline == nil || len(row.Pipeline.Timeline) == 0 {
			continue
		}
		lanes := lanesOf(row.Pipeline.Timeline)
		if format == "json" {
			return writeTrace(w, lanes)
		}
		title := fmt.Sprintf("Sub-chunks on rank 0 during one %s of %s\n%s over %s; algorithm %s",
			row.Collective, FormatSize(row.Size), plural(r.Config.Ranks, "rank"), r.Config.Transport, row.Algorithm)
		return drawTimeline(w, lanes, title, format)
	}
	return ErrNoTimeline
}

// lane is a sequence of non-overlapping spans of one stage.
type lane struct {
	stage allreduce.Stage
	spans []allreduce.Span
}

// lanesOf packs spans into the fewest lanes possible, ordered by stage.
func lanesOf(spans []allreduce.Span) (lanes []lane) {
	spans = slices.Clone(spans)
	slices.SortStableFunc(spans, func(a, b allreduce.Span) int { return int(a.Start - b.Start) })
	for _, s := range spans {
		i := slices.IndexFunc(lanes, func(l lane) bool { return l.stage == s.Stage && l.spans[len(l.spans)-1].End <= s.Start })
		if i < 0 {
			i = len(lanes)
			lanes = append(lanes, lane{stage: s.Stage})
		}
		lanes[i].spans = append(lanes[i].spans, s)
	}
	slices.SortStableFunc(lanes, func(a, b lane) int { return int(a.stage) - int(b.stage) })
	return lanes
}

// event is a record in the Trace Event Format.
type event struct {
	Name     string         `json:"name"`
	Phase    string         `json:"ph"`
	Time     float64        `json:"ts"` // microseconds
	Duration float64        `json:"dur"`
	Process  int            `json:"pid"`
	Thread   int            `json:"tid"`
	Args     map[string]any `json:"args"`
}

func writeTrace(w io.Writer, lanes []lane) error {
	var events []event
	for i, l := range lanes {
		events = append(events, event{Name: "thread_name", Phase: "M", Thread: i, Args: map[string]any{"name": l.stage.String()}})
		for _, s := range l.spans {
			events = append(events,
				event{Name: l.stage.String(), Phase: "X", Time: microseconds(s.Start),
					Duration: microseconds(s.End - s.Start), Thread: i, Args: map[string]any{"bytes": s.Bytes}})
		}
	}
	return json.NewEncoder(w).Encode(map[string]any{"traceEvents": events, "displayTimeUnit": "ms"})
}

const (
	laneHeight = vg.Length(13) // points
	laneGap    = 0.12          // margin above and below a bar, as a fraction of the lane
)

func drawTimeline(w io.Writer, lanes []lane, title, format string) error {
	p := plot.New()
	p.Title.Text = title
	p.X.Label.Text = "time (us)"
	style(p)
	p.Y.Min, p.Y.Max = 0, float64(len(lanes))
	var ticks plot.ConstantTicks
	for i, l := range lanes {
		for _, s := range l.spans {
			p.X.Max = max(p.X.Max, microseconds(s.End))
		}
		if i == 0 || lanes[i-1].stage != l.stage {
			ticks = append(ticks, plot.Tick{Value: heightOf(lanes, i), Label: l.stage.String()})
		}
	}
	p.X.Min, p.Y.Tick.Marker, p.Y.Tick.Length = 0, ticks, 0
	p.Add(bars(lanes))
	return writeImage(w, p, 1.6*vg.Inch+laneHeight*vg.Length(len(lanes)), format)
}

// heightOf returns the y coordinate of the center of lane i. Lane 0 is at the top.
func heightOf(lanes []lane, i int) float64 { return float64(len(lanes)-i) - 0.5 }

// bars draws lanes, each sub-chunk as a rectangle.
type bars []lane

func (b bars) Plot(c draw.Canvas, p *plot.Plot) {
	x, y := p.Transforms(&c)
	for i, l := range b {
		low, high := y(heightOf(b, i)-0.5+laneGap), y(heightOf(b, i)+0.5-laneGap)
		for _, s := range l.spans {
			left, right := x(microseconds(s.Start)), x(microseconds(s.End))
			right = max(right-vg.Points(0.4), left+vg.Points(0.4)) // Leave a gap between adjacent bars.
			c.FillPolygon(Palette[int(l.stage)%len(Palette)],
				[]vg.Point{{X: left, Y: low}, {X: left, Y: high}, {X: right, Y: high}, {X: right, Y: low}})
		}
	}
}
