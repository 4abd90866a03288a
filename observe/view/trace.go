package view

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/observe"
)

// A trace holds the records of one group, on one clock.
type trace struct {
	ID          int           `json:"id"`
	Group       observe.Group `json:"group"`
	Collectives []*collective `json:"collectives,omitempty"`
	Typical     int           `json:"typical"` // index of the collective to show first

	records []*observe.Record
}

// A collective summarizes one operation over the ranks that timed it.
type collective struct {
	Seq        uint64       `json:"seq"`
	Name       string       `json:"name"`
	Algorithm  string       `json:"algorithm"`
	Bytes      int          `json:"bytes"`
	Duration   observe.Time `json:"duration"`
	Incomplete bool         `json:"incomplete,omitempty"`

	start, end observe.Time
	traced     int // number of ranks that still have spans of it
}

func newTraces(records []*observe.Record) (traces []*trace) {
	for _, group := range observe.ByGroup(records) {
		t := &trace{Group: group[0].Group, records: group, Collectives: summarize(group)}
		t.selectTypical()
		traces = append(traces, t)
	}
	return traces
}

// timedCollectives returns the completed and running collectives of r whose start is known.
func timedCollectives(r *observe.Record) []observe.Operation {
	all := slices.Concat(r.Operations, r.Running)
	return slices.DeleteFunc(all, func(o observe.Operation) bool { return o.IsP2P() || o.Start == 0 })
}

// summarize merges the ranks' views of each collective, and returns the results in order.
func summarize(group []*observe.Record) []*collective {
	bySeq := map[uint64]*collective{}
	for _, r := range group {
		for _, o := range timedCollectives(r) {
			c := bySeq[o.Seq]
			if c == nil {
				c = &collective{Seq: o.Seq, Name: o.Name, Algorithm: o.Algorithm, start: o.Start}
				bySeq[o.Seq] = c
			}

			c.start = min(c.start, o.Start)
			c.end = max(c.end, cmp.Or(o.End, r.Time))
			c.Duration = c.end - c.start
			c.Bytes = max(c.Bytes, o.Bytes)
			c.Incomplete = c.Incomplete || o.End == 0
			if len(r.Spans) > 0 && r.Spans[0].Seq < o.Seq { // the oldest collective may have lost some
				c.traced++
			}
		}
	}
	return slices.SortedFunc(maps.Values(bySeq), func(a, b *collective) int { return cmp.Compare(a.Seq, b.Seq) })
}

// selectTypical selects the median duration among the largest collectives with the most complete data.
func (t *trace) selectTypical() {
	if len(t.Collectives) == 0 {
		return
	}

	compare := func(a, b *collective) int { return cmp.Or(a.traced-b.traced, cmp.Compare(a.Bytes, b.Bytes)) }
	best := slices.MaxFunc(t.Collectives, compare)
	similar := slices.DeleteFunc(slices.Clone(t.Collectives), func(c *collective) bool { return compare(c, best) != 0 })

	slices.SortFunc(similar, func(a, b *collective) int { return cmp.Compare(a.Duration, b.Duration) })
	t.Typical = slices.Index(t.Collectives, similar[len(similar)/2])
}

// extract returns a record for each rank that timed collective seq. It has that one operation and its
// spans, with times relative to the first rank's start.
func (t *trace) extract(seq uint64) (records []*observe.Record, err error) {
	i := slices.IndexFunc(t.Collectives, func(c *collective) bool { return c.Seq == seq })
	if i < 0 {
		return nil, fmt.Errorf("the trace has no collective #%d", seq)
	}

	origin := t.Collectives[i].start
	for _, r := range t.records {
		operations := timedCollectives(r)
		k := slices.IndexFunc(operations, func(o observe.Operation) bool { return o.Seq == seq })
		if k < 0 {
			continue
		}

		o := operations[k]
		o.Start -= origin
		o.End = cmp.Or(o.End, r.Time) - origin

		spans := make(observe.Spans, 0, len(r.Spans)/len(operations))
		for _, s := range r.Spans {
			if s.Seq == seq {
				s.Start -= origin
				s.End -= origin
				spans = append(spans, s)
			}
		}

		records = append(records, &observe.Record{Group: r.Group, Operations: []observe.Operation{o}, Spans: spans})
	}
	return records, nil
}

// A timelineRow describes one rank of a timeline.
type timelineRow struct {
	Rank  int          `json:"rank"`
	Host  string       `json:"host"`
	Start observe.Time `json:"start"`
	End   observe.Time `json:"end"`
	Lanes []lane       `json:"lanes"`
}

// A lane is a sequence of spans that do not overlap.
type lane struct {
	Stage string `json:"stage"`
	First int    `json:"first"` // index among the spans of all rows
	Count int    `json:"count"`
}

// spanSize is the size in bytes of an encoded span.
const spanSize = 20

// encodeTimeline encodes the result of extract in little-endian order: the number of spans (uint32); for
// each its start (float64), duration and bytes (float32) and peer (int32); and the rows as JSON.
func encodeTimeline(records []*observe.Record) ([]byte, error) {
	le := binary.LittleEndian
	total := 0
	for _, r := range records {
		total += len(r.Spans)
	}

	const typicalRowSize = 1 << 10
	b := make([]byte, 0, total*spanSize+len(records)*typicalRowSize)
	b = le.AppendUint32(b, uint32(total))

	var rows []timelineRow
	written := 0
	for _, r := range records {
		row := timelineRow{
			Rank:  r.Group.Rank,
			Host:  r.Group.Host,
			Start: r.Operations[0].Start,
			End:   r.Operations[0].End,
			Lanes: []lane{},
		}
		for _, spans := range r.Spans.Lanes() {
			row.Lanes = append(row.Lanes, lane{Stage: spans[0].Stage.String(), First: written, Count: len(spans)})
			for _, s := range spans {
				b = le.AppendUint64(b, math.Float64bits(float64(s.Start)))
				b = le.AppendUint32(b, math.Float32bits(float32(s.End-s.Start)))
				b = le.AppendUint32(b, math.Float32bits(float32(s.Bytes)))
				b = le.AppendUint32(b, uint32(s.Peer))
			}
			written += len(spans)
		}
		rows = append(rows, row)
	}

	index, err := json.Marshal(rows)
	return append(b, index...), err
}
