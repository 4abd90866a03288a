package diagnose_test

import (
	"context"
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// sampleText returns what the report says about a missing rank with the given sample.
func sampleText(sample *observe.Sample) string {
	records := newGroup("sub", 2, 3).inBarrier(0, 1).with(func(r *observe.Record) { r.Sample = sample })
	text := diagnose.FromRecords(records).String()
	return text[strings.Index(text, "Where"):strings.Index(text, "\nSubgroups")]
}

func TestSampleText(t *testing.T) {
	own := func(function string, line int) observe.Frame {
		return observe.Frame{Function: function, File: "/src/train/data.go", Line: line, Program: true}
	}
	other := func(function string) observe.Frame { return observe.Frame{Function: function} }

	assert.Equal(t, `Where rank 3 (node3) is:
  in os.ReadFile, called by
    data.Load  data.go:41
    main.main  data.go:7
  8 goroutines receiving from a channel in
    main.worker  data.go:90
  GC: 12 cycles in 35.0 s, 80 ms of CPU time, paused for 4 ms (at most 1 ms)
  CPU quota: throttled in 30 of 350 periods, for 2.0 s
`, sampleText(&observe.Sample{
		Stacks: []observe.Stack{
			{Count: 1, Frames: []observe.Frame{
				other("syscall.read"), other("os.ReadFile"), own("example.com/train/data.Load[...]", 41), own("main.main", 7), other("runtime.main"),
			}},
			{Count: 8, Frames: []observe.Frame{other("runtime.chanrecv2"), own("main.worker", 90)}},
			{Count: 1, Frames: []observe.Frame{other("os/signal.loop")}},
		},
		Uptime:     35 * time.Second,
		GC:         observe.GCStats{Cycles: 12, CPUTime: 80 * time.Millisecond, Paused: 4 * time.Millisecond, LongestPause: time.Millisecond},
		Throttling: observe.Throttling{Periods: 350, Throttled: 30, Time: 2 * time.Second},
	}))
}

func TestSampleTextIsBounded(t *testing.T) {
	long := strings.Repeat("é", 200)
	stack := observe.Stack{Count: 1000, Frames: []observe.Frame{{Function: long}}}
	for range 100 {
		stack.Frames = append(stack.Frames, observe.Frame{Function: long, File: long, Line: 1, Program: true})
	}

	for _, sample := range []*observe.Sample{
		{Stacks: []observe.Stack{stack, stack, stack, stack, stack, {}}},
		{Missing: strings.Repeat("reason ", 30)},
	} {
		lines := strings.Split(sampleText(sample), "\n")
		assert.Less(t, len(lines), 32)
		for _, line := range lines {
			assert.LessOrEqual(t, utf8.RuneCountInString(line), 80, line)
		}
	}
}

// TestQuerySamplesFewSuspects has rank 0 wait for seven others, of which rank 2 sends no sample.
func TestQuerySamplesFewSuspects(t *testing.T) {
	withLiveJob(t, func(t *testing.T, j *liveJob) {
		j.join(8, upTo(8)...)
		var asked atomic.Int32
		for rank, record := range world(8).inBarrier(0, 1) {
			go j.generations[rank].ServeInspections(t.Context(), func(ctx context.Context, detailed bool) []byte {
				if !detailed {
					return encode(t, record)
				}
				asked.Add(1)
				if rank == 2 {
					<-ctx.Done()
				}
				text, _ := json.Marshal(observe.Sample{Goroutines: rank})
				return text
			})
		}

		r, _ := j.query()
		assert.EqualValues(t, 4, asked.Load())
		require.Len(t, r.Samples, 4)
		assert.Equal(t, diagnose.Sample{LaunchRank: 3, Host: "node3", Sample: observe.Sample{Goroutines: 3}}, r.Samples[2])
		assert.Contains(t, r.Samples[1].Missing, "did not answer")
		assert.Equal(t, r.Samples, diagnose.FromRecords(r.Records).Samples, "a dump has them too")
	})
}
