package observe_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/observe"
)

// pair returns the records of two hosts, the second with a clock that is ahead by skew. The first
// barrier bounds the offset to within 10 ns. The broadcasts do not overlap, and the last barrier is
// untimed, so Align must ignore both.
func pair(skew observe.Time) []*observe.Record {
	var records []*observe.Record
	for rank, stage := range []observe.Stage{observe.Sending, observe.Receiving} {
		t := 1e15 + observe.Time(rank)*skew
		lag := 1000 * observe.Time(rank)

		records = append(records, &observe.Record{
			Group: observe.Group{ID: "a", Rank: rank, Size: 2, Host: string(rune('a' + rank))},
			Time:  t + 9000,
			Operations: []observe.Operation{
				{Name: "barrier", Seq: 1, Start: t, End: t + 10},
				{Name: "allreduce", Seq: 2, Start: t + 1000 + lag, End: t + 5000},
				{Name: "broadcast", Seq: 3, Start: t + 6000 + lag, End: t + 6001 + lag},
				{Name: "barrier", Seq: 4},
			},
			Spans: observe.Spans{{Seq: 2, Stage: stage, Peer: 1 - rank, Bytes: 8, Start: t + 3000, End: t + 4000}},
		})
	}
	return records
}

func TestAlign(t *testing.T) {
	// A skew that the first barrier cannot detect remains.
	for skew, remaining := range map[observe.Time]observe.Time{0: 0, 7: 7, 300: 0, 1e12: 0, -1e12: 0} {
		records := pair(skew)
		observe.Align(records)
		assert.Equal(t, pair(remaining), records, "skew %d", skew)
	}
}

func TestAlignWithALateHost(t *testing.T) {
	record := func(host string, start, end observe.Time) *observe.Record {
		return &observe.Record{
			Group:      observe.Group{ID: "a", Host: host},
			Operations: []observe.Operation{{Name: "barrier", Seq: 1, Start: start, End: end}},
		}
	}

	records := []*observe.Record{record("early", 100, 900), record("late", 1e6+890, 1e6+900)}
	observe.Align(records)
	assert.Equal(t, record("late", 890, 900), records[1])
}

func TestPerfettoUsesOneClock(t *testing.T) {
	var skewed, synchronized bytes.Buffer
	require.NoError(t, observe.WritePerfetto(&skewed, pair(1e12)))
	require.NoError(t, observe.WritePerfetto(&synchronized, pair(0)))

	assert.True(t, json.Valid(skewed.Bytes()))
	assert.Equal(t, synchronized.String(), skewed.String())
	assert.Equal(t, 8, strings.Count(skewed.String(), `"ph":"X"`), "three timed operations and one span per rank")
}

func TestPerfettoShowsEachProcessOnce(t *testing.T) {
	var records []*observe.Record
	for i, g := range []observe.Group{
		{Name: "world", PID: 7},
		{Name: "world", PID: 7, Rank: 1, LaunchRank: 1}, // as under allreducetest
		{Name: "tensor", PID: 7, LaunchRank: 1, Subgroup: true},
		{Name: "world", PID: 7, Generation: 1},
		{Name: "world", PID: 8, Generation: 1, Rank: 1, LaunchRank: 1}, // restarted
	} {
		g.ID = fmt.Sprint(g.Name, g.Generation)
		g.Size = 2
		o := observe.Operation{Name: fmt.Sprint("call", i), Start: 1, End: 2}
		records = append(records, &observe.Record{Group: g, Operations: []observe.Operation{o}})
	}

	var export strings.Builder
	require.NoError(t, observe.WritePerfetto(&export, records))
	assert.Equal(t, 3, strings.Count(export.String(), "process_name"))
	assert.Contains(t, export.String(), "tensor (generation 0, rank 0): operations")
	for i, pid := range []int{1, 2, 2, 1, 3} {
		assert.Contains(t, export.String(), fmt.Sprintf(`"name":"call%d","ph":"X","pid":%d,`, i, pid))
	}
}

func TestPerfettoShowsMessages(t *testing.T) {
	records := pair(1e12)
	start := records[1].Operations[0].Start
	records[1].Operations = append(records[1].Operations,
		observe.Operation{Name: observe.Send, Seq: 1}, // untimed
		observe.Operation{Name: observe.Probe, Peer: observe.AnyPeer, Start: start, End: start + 1, Withdrawn: true})

	var file, trace bytes.Buffer
	require.NoError(t, observe.Write(&file, records...))
	records, err := observe.Read(&file)
	require.NoError(t, err)
	require.NoError(t, observe.WritePerfetto(&trace, records))

	assert.Contains(t, trace.String(), `"peer":"any","seq":0,"withdrawn":true`)
	assert.Equal(t, 9, strings.Count(trace.String(), `"ph":"X"`), "the probe in addition to those of pair, but not the send")
}

func TestReadAndWrite(t *testing.T) {
	var b bytes.Buffer
	require.NoError(t, observe.Write(&b, pair(5)...))
	records, err := observe.Read(&b)
	require.NoError(t, err)
	assert.Equal(t, pair(5), records)
	assert.Equal(t, []observe.Message{{Send: &records[0].Spans[0], Recv: &records[1].Spans[0]}}, observe.Messages(records))

	for text, want := range map[string]string{
		`{}`:                                     "record 1: no group ID",
		`{"group":{"id":"a","rank":2,"size":2}}`: "out of range",
		`{"group":{"id":"a","size":2},"spans":"AA=="}`:    "truncated",
		`{"group":{"id":"a","size":2},"wait":{"peer":2}}`: "not among the 2 ranks",
	} {
		_, err := observe.Read(strings.NewReader(text))
		assert.ErrorContains(t, err, want)
	}
}

func TestReadRecognizesPerfetto(t *testing.T) {
	var export bytes.Buffer
	require.NoError(t, observe.WritePerfetto(&export, pair(0)))
	_, err := observe.Read(&export)
	assert.ErrorIs(t, err, observe.ErrPerfetto)
}

func TestReadLimitsTotalSize(t *testing.T) {
	var oneGroup, manyGroups bytes.Buffer
	for i := range 100 {
		fmt.Fprintf(&oneGroup, `{"group":{"id":"a","rank":%d,"size":100000}}`, i)
		fmt.Fprintf(&manyGroups, `{"group":{"id":"%d","size":100000}}`, i)
	}

	_, err := observe.Read(&oneGroup)
	require.NoError(t, err)
	_, err = observe.Read(&manyGroups)
	assert.ErrorContains(t, err, "ranks in total")
}

func TestTraceIsBounded(t *testing.T) {
	trace := observe.Trace{Limit: 10}
	for rank := range 100 {
		g := &observe.Group{Rank: rank}
		for seq := range uint64(100) {
			trace.Observe(t.Context(), observe.Event{Kind: observe.SpanEnded, Group: g})
			ended := observe.Operation{Seq: seq + 1}
			trace.Observe(t.Context(), observe.Event{Kind: observe.OperationEnded, Group: g, Operation: ended})
		}
		trace.Observe(t.Context(), observe.Event{Kind: observe.GroupClosed, Group: g})
	}

	// The last 64 groups remain, each with operations 91 to 100.
	records := trace.Records()
	require.Len(t, records, 64)
	assert.Len(t, records[0].Spans, 10)
	assert.Len(t, records[0].Operations, 10)
	assert.EqualValues(t, 90, records[0].Dropped)
}

func FuzzRead(f *testing.F) {
	var b bytes.Buffer
	require.NoError(f, observe.Write(&b, pair(5)...))
	f.Add(b.Bytes())

	f.Fuzz(func(t *testing.T, data []byte) {
		if records, err := observe.Read(bytes.NewReader(data)); err == nil {
			require.NoError(t, observe.WritePerfetto(io.Discard, records))
		}
	})
}
