// Package trace measures the time that sub-chunks spend in each stage of the pipeline.
package trace

import (
	"math/bits"
	"slices"
	"time"
)

// A Stage is one step in the processing of a sub-chunk.
type Stage uint8

// The stages, in pipeline order.
const (
	Registering   Stage = iota // registering memory with the transport
	Copying                    // copying to or from registered memory
	Sending                    // from post to completion, including the wait for the peer
	Receiving                  // from post to completion, including the wait for the peer
	Reducing                   // applying the operator
	Deregistering              // releasing a registration
	StageCount    int   = iota
)

// String returns the name of the stage, such as "register".
func (s Stage) String() string {
	return [StageCount]string{"register", "copy", "send", "receive", "reduce", "deregister"}[s]
}

// Stats breaks down a rank's communication time by stage. It excludes work done directly on shared
// memory.
type Stats struct {
	// Time is the time during which at least one sub-chunk was in each stage.
	Time [StageCount]time.Duration
	// Bytes is the amount of data that entered each stage.
	Bytes [StageCount]int64
	// Busy is the time during which at least one stage was active, and Overlapped the time during
	// which at least two were.
	Busy, Overlapped time.Duration
	// Timeline holds up to the last 16,384 spans of the latest run, ordered by end time. A large
	// collective, such as a hierarchical one, may be split into several runs.
	Timeline []Span
}

// A Span is the time that one sub-chunk spent in one stage.
type Span struct {
	Stage      Stage
	Bytes      int
	Start, End time.Duration // relative to the start of the run
}

// maxSpans limits the timeline. It roughly covers a 1 GiB ring AllReduce on 2 ranks.
const maxSpans = 1 << 14

// Overlap returns the fraction of the busy time during which at least two stages were active.
func (s *Stats) Overlap() float64 {
	if s.Busy == 0 {
		return 0
	}
	return float64(s.Overlapped) / float64(s.Busy)
}

// A Tracer collects Stats. A nil Tracer records nothing. It is not safe for concurrent use.
type Tracer struct {
	Stats
	runStart  time.Time
	open      [StageCount][]openSpan // ordered by start time
	active    uint                   // bit s is set if stage s has open spans
	lastEvent time.Time
}

// An openSpan is a span that has not ended. Its id is unique within its stage.
type openSpan struct {
	id    uint64
	bytes int
	start time.Time
}

// StartRun starts a new timeline.
func (m *Tracer) StartRun() {
	if m != nil {
		m.runStart, m.Timeline = time.Now(), m.Timeline[:0]
	}
}

// Begin opens a span for a sub-chunk of n bytes.
func (m *Tracer) Begin(s Stage, id uint64, n int) {
	if m == nil {
		return
	}
	m.advance()
	m.Bytes[s] += int64(n)
	m.open[s] = append(m.open[s], openSpan{id, n, m.lastEvent})
	m.active |= 1 << s
}

// End closes the span with the given id, if it is open.
func (m *Tracer) End(s Stage, id uint64) {
	if m == nil {
		return
	}
	i := slices.IndexFunc(m.open[s], func(c openSpan) bool { return c.id == id })
	if i < 0 {
		return
	}
	m.advance()
	c := m.open[s][i]
	if m.open[s] = slices.Delete(m.open[s], i, i+1); len(m.open[s]) == 0 {
		m.active &^= 1 << s
	}
	if len(m.Timeline) == maxSpans {
		m.Timeline = slices.Delete(m.Timeline, 0, maxSpans/2)
	}
	m.Timeline = append(m.Timeline, Span{s, c.bytes, c.start.Sub(m.runStart), m.lastEvent.Sub(m.runStart)})
}

// advance charges the time since the last event to the active stages.
func (m *Tracer) advance() {
	now := time.Now()
	d := now.Sub(m.lastEvent)
	m.lastEvent = now
	if m.active == 0 {
		return
	}
	m.Busy += d
	if bits.OnesCount(m.active) > 1 {
		m.Overlapped += d
	}
	for s := range m.Time {
		if m.active>>s&1 != 0 {
			m.Time[s] += d
		}
	}
}

// Take returns the statistics and resets the Tracer.
func (m *Tracer) Take() Stats {
	if m == nil {
		return Stats{}
	}
	s := m.Stats
	*m = Tracer{}
	return s
}
