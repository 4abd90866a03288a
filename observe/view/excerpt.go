package view

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/observe"
)

// An excerpt is the part of a trace that concerns one collective. Its times are relative to the first
// rank's start.
type excerpt struct {
	trace      *trace
	collective *collective
	// records has an element for each rank that timed the collective, with that operation and its spans.
	records []*observe.Record
	// untimed has an element for each rank that did not time the collective although another waited for it. Such a
	// call takes no time, so it happened when the first of those waits ended.
	untimed []*observe.Record
	// unknownUntil holds, by rank, the time before which the spans are missing or incomplete.
	unknownUntil map[int]observe.Time
}

// extract returns the excerpt for collective seq.
func (t *trace) extract(seq uint64) (*excerpt, error) {
	i := t.indexOf(seq)
	if i < 0 {
		return nil, fmt.Errorf("the trace has no collective #%d", seq)
	}

	e := &excerpt{trace: t, collective: t.Collectives[i], unknownUntil: map[int]observe.Time{}}
	for _, r := range t.records {
		operations := timedCollectives(r)
		if k := slices.IndexFunc(operations, func(o observe.Operation) bool { return o.Seq == seq }); k >= 0 {
			e.add(r, operations[k], len(r.Spans)/len(operations))
		}
	}
	e.inferUntimed()
	return e, nil
}

// inferUntimed sets e.untimed.
func (e *excerpt) inferUntimed() {
	arrivals := map[int]observe.Time{}
	for _, r := range e.records {
		for _, s := range r.Spans {
			if s.Stage == observe.Waiting && s.Peer >= 0 {
				arrivals[s.Peer] = min(cmp.Or(arrivals[s.Peer], s.End), s.End)
			}
		}
	}
	for _, r := range e.records {
		delete(arrivals, r.Group.Rank)
	}

	for _, r := range e.trace.records {
		if end, awaited := arrivals[r.Group.Rank]; awaited && absenceOf(r, e.collective.Seq) == notTimed {
			call := observe.Operation{Start: end - 1, End: end - 1} // a cause must precede its effect
			e.untimed = append(e.untimed, &observe.Record{Group: r.Group, Operations: []observe.Operation{call}})
		}
	}
}

// add adds the part o of the rank whose record is r. It probably has about typicalSpans spans.
func (e *excerpt) add(r *observe.Record, o observe.Operation, typicalSpans int) {
	o.End = cmp.Or(o.End, r.Time)
	spans := make(observe.Spans, 0, typicalSpans)
	for _, s := range r.Spans {
		if s.Seq == o.Seq {
			spans = append(spans, s)
		}
	}

	// In shared memory, a rank copies and reduces by itself unless it waits, so the stall is enough to
	// explain a call. Elsewhere, the time between the rank and its links cannot be told apart without spans.
	unknownUntil := o.Start
	switch {
	case len(spans) == 0 && r.Group.Transport != "shm":
		unknownUntil = o.End
	case r.SpansDropped && len(r.Spans) > 0:
		unknownUntil = max(o.Start, min(r.Spans[0].End, o.End))
	}

	// A flight record has no spans of shared memory, even in a collective that also has messages between hosts.
	stall := o.Stall
	middle := stall.Start + (stall.End-stall.Start)/2
	explainsStall := func(s observe.Span) bool { return s.Peer >= 0 && s.Start <= middle && middle <= s.End }
	stallLacksSpans := !slices.ContainsFunc(spans, explainsStall) || stall.End <= unknownUntil
	if stall.Start < stall.End && stall.Peer >= 0 && stall.Peer < r.Group.Size && stallLacksSpans {
		spans = slices.Insert(spans, 0, observe.Span{Seq: o.Seq, Stage: observe.Waiting, Peer: stall.Peer, Start: stall.Start, End: stall.End})
	}

	origin := e.collective.start
	for i := range spans {
		spans[i].Start -= origin
		spans[i].End -= origin
	}
	if unknownUntil > o.Start {
		e.unknownUntil[r.Group.Rank] = unknownUntil - origin
	}
	o.Start -= origin
	o.End -= origin
	e.records = append(e.records, &observe.Record{Group: r.Group, Operations: []observe.Operation{o}, Spans: spans})
}

// knownFrom returns the time from which the spans of all ranks are complete.
func (e *excerpt) knownFrom() (from observe.Time) {
	for _, t := range e.unknownUntil {
		from = max(from, t)
	}
	return from
}

// A timelineRow describes one rank's part in a collective.
type timelineRow struct {
	Rank int `json:"rank"` // in the group
	// Absence, if not empty, is the reason why the rank has no times.
	Absence absence      `json:"absence,omitempty"`
	Start   observe.Time `json:"start"`
	End     observe.Time `json:"end"`
	// UnknownUntil is the time before which spans are missing, or 0.
	UnknownUntil observe.Time `json:"unknownUntil"`
	Tracks       []track      `json:"tracks"`
}

// An absence tells why a collective has no times for a rank. The page shows it.
type absence string

const (
	noRecord  absence = "unknown: no record of this rank"
	notCalled absence = "has not called it"
	discarded absence = "unknown: no longer in the record"
	notTimed  absence = "not timed, because it did not wait"
)

// absenceOf returns the reason why r, which may be nil, has no times for collective seq.
func absenceOf(r *observe.Record, seq uint64) absence {
	switch {
	case r == nil:
		return noRecord
	case r.Collectives < seq:
		return notCalled
	case r.Dropped >= seq:
		return discarded
	}
	return notTimed
}

// A track is a sequence of spans that do not overlap.
type track struct {
	Stage string `json:"stage"`
	First int    `json:"first"` // index among the spans of all rows
	Count int    `json:"count"`
}

// spanSize is the size in bytes of an encoded span.
const spanSize = 20

// encodeTimeline encodes e in little-endian order: the number of spans (uint32); for each its start
// (float64), duration and bytes (float32) and peer (int32); and a row for every rank, as JSON.
func (e *excerpt) encodeTimeline() ([]byte, error) {
	le := binary.LittleEndian
	total := 0
	for _, r := range e.records {
		total += len(r.Spans)
	}

	const typicalRowSize = 1 << 10
	b := make([]byte, 0, total*spanSize+len(e.records)*typicalRowSize)
	b = le.AppendUint32(b, uint32(total))

	rows := make([]timelineRow, e.trace.Group.Size)
	for rank := range rows {
		rows[rank] = timelineRow{Rank: rank, Absence: absenceOf(e.trace.record(rank), e.collective.Seq), Tracks: []track{}}
	}

	written := 0
	for _, r := range e.records {
		row := &rows[r.Group.Rank]
		row.Absence = ""
		row.Start = r.Operations[0].Start
		row.End = r.Operations[0].End
		row.UnknownUntil = e.unknownUntil[row.Rank]

		for _, spans := range r.Spans.Tracks() {
			row.Tracks = append(row.Tracks, track{Stage: spans[0].Stage.String(), First: written, Count: len(spans)})
			for _, s := range spans {
				b = le.AppendUint64(b, math.Float64bits(float64(s.Start)))
				b = le.AppendUint32(b, math.Float32bits(float32(s.End-s.Start)))
				b = le.AppendUint32(b, math.Float32bits(float32(s.Bytes)))
				b = le.AppendUint32(b, uint32(s.Peer))
			}
			written += len(spans)
		}
	}

	index, err := json.Marshal(rows)
	return append(b, index...), err
}
