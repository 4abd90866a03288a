// Package trace measures how long sub-chunks were in the stages of the pipeline.
package trace

import (
	"math/bits"
	"slices"
	"time"
)

// Stage is something that happens to a sub-chunk.
type Stage uint8

// The stages, in the order in which a sub-chunk goes through them.
const (
	Registering   Stage = iota // its memory, with the transport
	Copying                    // to or from registered memory
	Sending                    // from its post until it has left, waiting for the peer included
	Receiving                  // from its post until it is there, waiting for the peer included
	Reducing                   // with the rank's own part
	Deregistering              // its memory
	StageCount    int   = iota
)

// String is the stage's name, as in "register".
func (s Stage) String() string {
	return [StageCount]string{"register", "copy", "send", "receive", "reduce", "deregister"}[s]
}

// Stats says how a rank's messages spent their time. Stages on memory that ranks share
// are not part of it.
type Stats struct {
	// Time is how long at least one sub-chunk was in a stage, and Bytes how much went
	// through it.
	Time  [StageCount]time.Duration
	Bytes [StageCount]int64
	// Busy is how long any stage was at work, and Overlapped how long at least two
	// different ones were.
	Busy, Overlapped time.Duration
	// Timeline is the latest run, or its last maxSpans sub-chunks, by their ends. A long
	// message that the collective divides, as between hosts that share memory, has several
	// runs.
	Timeline []Span
}

// Span is a sub-chunk in a stage.
type Span struct {
	Stage      Stage
	Bytes      int
	Start, End time.Duration // since the run began
}

// maxSpans is about what a ring AllReduce of 1 GiB between 2 ranks has.
const maxSpans = 1 << 14

// Overlap is the share of the time, from 0 to 1, in which at least two stages were at
// work.
func (s *Stats) Overlap() float64 {
	if s.Busy == 0 {
		return 0
	}
	return float64(s.Overlapped) / float64(s.Busy)
}

// Tracer keeps Stages. A nil one measures nothing. One goroutine at a time uses it.
type Tracer struct {
	Stats
	runStart  time.Time              // the run
	open      [StageCount][]openSpan // sub-chunks, by their beginnings
	active    uint                   // bit s: some are in stage s
	lastEvent time.Time              // the last change
}

// openSpan is a sub-chunk that has not left its stage. Its id tells it from others there.
type openSpan struct {
	id    uint64
	bytes int
	start time.Time
}

// StartRun begins another timeline.
func (m *Tracer) StartRun() {
	if m != nil {
		m.runStart, m.Timeline = time.Now(), m.Timeline[:0]
	}
}

// Begin counts a sub-chunk of n bytes into a stage.
func (m *Tracer) Begin(s Stage, id uint64, n int) {
	if m == nil {
		return
	}
	m.advance()
	m.Bytes[s] += int64(n)
	m.open[s] = append(m.open[s], openSpan{id, n, m.lastEvent})
	m.active |= 1 << s
}

// End counts it out, if it was counted in.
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

// advance adds the time since the last change to what was going on.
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

// Take returns what was measured since the last call, and starts again.
func (m *Tracer) Take() Stats {
	if m == nil {
		return Stats{}
	}
	s := m.Stats
	*m = Tracer{}
	return s
}
