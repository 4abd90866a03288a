package chart

import (
	"bytes"
	"encoding/json"
	"image/png"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

// withTimeline returns a report whose second-to-last row has a timeline. It has 200 random spans in
// three stages, and span i has i bytes.
func withTimeline(t *testing.T) *bench.Report {
	const microsecond = observe.Time(1000)
	random := testenv.Rand(t)
	var spans []observe.Span
	for i := range 200 {
		start := observe.Time(random.IntN(1000)) * microsecond
		duration := observe.Time(1+random.IntN(50)) * microsecond
		spans = append(spans, observe.Span{
			Stage: observe.Stage(2 + i%3), // send, receive or reduce
			Bytes: i,
			Start: start,
			End:   start + duration,
		})
	}

	r := curves("sum")
	record := &observe.Record{Group: observe.Group{ID: "id", Size: 1}, Spans: spans}
	r.Results[len(r.Results)-2].Pipeline = &bench.Pipeline{Timeline: []*observe.Record{record}}
	r.Results[len(r.Results)-1].Pipeline = &bench.Pipeline{}
	return r
}

// TestTimeline checks that each span is in a track of its stage and overlaps no other span there.
func TestTimeline(t *testing.T) {
	var written, text bytes.Buffer
	require.NoError(t, WriteTimeline(&written, withTimeline(t), "json"))
	records, err := observe.Read(&written)
	require.NoError(t, err)
	require.NoError(t, observe.WritePerfetto(&text, records))

	var trace struct {
		TraceEvents []struct {
			Name     string
			Phase    string  `json:"ph"`
			Time     float64 `json:"ts"`
			Duration float64 `json:"dur"`
			Thread   int     `json:"tid"`
			Args     map[string]any
		}
	}
	require.NoError(t, json.Unmarshal(text.Bytes(), &trace))

	// Each track is a thread of the trace.
	trackNames := map[int]any{}
	trackEnds := map[int]float64{}
	bytesSeen := 0.0
	for _, e := range trace.TraceEvents {
		if e.Phase == "M" { // metadata, which names a thread
			trackNames[e.Thread] = e.Args["name"]
			continue
		}
		assert.Equal(t, trackNames[e.Thread], e.Name, "%+v is in the wrong track", e)
		assert.Positive(t, e.Duration, "%+v", e)
		assert.GreaterOrEqual(t, e.Time, trackEnds[e.Thread]-1e-6, "%+v overlaps the previous span", e)
		trackEnds[e.Thread] = e.Time + e.Duration
		bytesSeen += e.Args["bytes"].(float64)
	}
	assert.EqualValues(t, 199*200/2, bytesSeen, "want every span exactly once")
}

func TestTimelineUnit(t *testing.T) {
	const start = observe.Time(5e9)
	for nanoseconds, want := range map[observe.Time]string{250e3: "microseconds", 250e6: "milliseconds"} {
		tracks := bars{{{Start: start, End: start + nanoseconds}}}
		_, name := tracks.timeUnit()
		assert.Equal(t, want, name)
		assert.Equal(t, 250.0, tracks.timeAxis()(tracks.end()))
	}
}

func TestTimelinePicture(t *testing.T) {
	var svg bytes.Buffer
	require.NoError(t, WriteTimeline(&svg, withTimeline(t), "svg"))
	for _, want := range []string{"send, track 2", "receive", "reduce", "seconds)", "Each bar is one sub-chunk", "4 ranks over tcp"} {
		assert.Contains(t, svg.String(), want)
	}

	var image bytes.Buffer
	require.NoError(t, WriteTimeline(&image, withTimeline(t), "png"))
	_, err := png.Decode(&image)
	assert.NoError(t, err)

	assert.ErrorIs(t, WriteTimeline(&svg, curves("sum"), "svg"), ErrNoTimeline, "without messages")
}
