package chart

import (
	"bytes"
	"encoding/json"
	"image/png"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/observe"
)

// withTimeline returns a report whose second-to-last row has a timeline.
func withTimeline() *bench.Report {
	var spans []observe.Span
	for i := range 200 {
		start := observe.Time(rand.IntN(1000)) * 1000
		spans = append(spans,
			observe.Span{Stage: observe.Stage(2 + i%3), Bytes: i, Start: start,
				End: start + observe.Time(1+rand.IntN(50))*1000})
	}
	r := curves("sum")
	r.Results[len(r.Results)-2].Pipeline = &bench.Pipeline{Timeline: []*observe.Record{{Spans: spans}}}
	r.Results[len(r.Results)-1].Pipeline = &bench.Pipeline{}
	return r
}

// TestTimeline checks that each span is in a lane of its stage and overlaps no other span there.
func TestTimeline(t *testing.T) {
	var text bytes.Buffer
	require.NoError(t, WriteTimeline(&text, withTimeline(), "json"))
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
	names, ends, bytesSeen := map[int]any{}, map[int]float64{}, 0.0
	for _, e := range trace.TraceEvents {
		if e.Phase == "M" {
			names[e.Thread] = e.Args["name"]
			continue
		}
		if names[e.Thread] != e.Name || e.Duration <= 0 {
			t.Errorf("%+v is in the lane of %v", e, names[e.Thread])
		}
		if e.Time < ends[e.Thread]-1e-6 {
			t.Errorf("%+v overlaps the previous span, which ends at %v", e, ends[e.Thread])
		}
		ends[e.Thread] = e.Time + e.Duration
		bytesSeen += e.Args["bytes"].(float64)
	}
	assert.EqualValues(t, 199*200/2, bytesSeen)
}

func TestTimelinePicture(t *testing.T) {
	var svg, image bytes.Buffer
	for format, w := range map[string]*bytes.Buffer{"svg": &svg, "png": &image} {
		require.NoError(t, WriteTimeline(w, withTimeline(), format))
	}
	for _, want := range []string{"send", "receive", "reduce", "time (us)", "4 ranks over tcp"} {
		assert.Contains(t, svg.String(), want)
	}
	_, err := png.Decode(&image)
	assert.NoError(t, err)
	assert.ErrorIs(t, WriteTimeline(&svg, curves("sum"), "svg"), ErrNoTimeline, "without messages")
}
