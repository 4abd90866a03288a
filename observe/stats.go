package observe

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"
)

// Stats summarizes the spans of a rank's collectives, other than barriers. The arrays are indexed by [Stage].
//
// Whenever a collective ends, all spans that have ended by then are added. If started collectives overlap,
// the totals therefore include parts of collectives that are still running, and the same period may be
// counted once for each of the collectives.
type Stats struct {
	// Time is the time during which at least one sub-chunk was in each stage.
	Time [StageCount]time.Duration
	// Bytes is the amount of data that passed through each stage.
	Bytes [StageCount]int64
	// Busy is the time during which at least one stage was active, and Overlapped the time during
	// which at least two were.
	Busy, Overlapped time.Duration
	// Last holds the latest collective with its spans. If a barrier directly preceded that collective, Last also
	// holds the barrier, which helps [Align]. It is nil if there was no collective.
	Last *Record
}

// Overlap returns the fraction of the busy time during which at least two stages were active.
func (s *Stats) Overlap() float64 {
	if s.Busy <= 0 {
		return 0
	}
	return float64(s.Overlapped) / float64(s.Busy)
}

// A StatsCollector is an [Observer] that adds up the time and the bytes of each pipeline stage. Ranks and
// groups may share one, if groups that run at the same time have different names. The zero value is ready
// to use, and it is safe for concurrent use.
type StatsCollector struct {
	mu    sync.RWMutex
	ranks map[groupRank]*rankStats
}

type groupRank struct {
	group string
	rank  int
}

// Take returns the statistics of the collectives that a rank of the named group has completed since the
// previous call.
func (c *StatsCollector) Take(group string, rank int) Stats { return c.of(group, rank).take() }

// WantsSpans implements [Observer].
func (*StatsCollector) WantsSpans() bool { return true }

// Observe implements [Observer].
func (c *StatsCollector) Observe(_ context.Context, e Event) {
	if e.Kind == SpanEnded || e.Kind == OperationEnded {
		c.of(e.Group.Name, e.Group.Rank).observe(&e)
	}
}

// of returns the state of a rank, which it creates on first use.
func (c *StatsCollector) of(group string, rank int) *rankStats {
	key := groupRank{group, rank}
	c.mu.RLock()
	s := c.ranks[key]
	c.mu.RUnlock()
	if s != nil {
		return s
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ranks == nil {
		c.ranks = map[groupRank]*rankStats{}
	}
	if c.ranks[key] == nil {
		c.ranks[key] = new(rankStats)
	}
	return c.ranks[key]
}

// rankStats collects the statistics of one rank of one group.
type rankStats struct {
	mu      sync.Mutex
	totals  Stats     // since the last call of take
	spans   Spans     // since the end of the previous collective; not yet in totals
	ahead   Spans     // already in totals, but of collectives that are still running
	group   *Group    // the generation to which ahead and barrier belong
	barrier Operation // the latest one
	edges   []edge    // scratch space of addSpans
}

// An edge is the start or the end of a span.
type edge struct {
	at    Time
	stage Stage
	delta int // change in the number of open spans: 1 at the start, -1 at the end
}

func (s *rankStats) take() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()

	totals := s.totals
	s.totals = Stats{}
	return totals
}

// observe adds an event. The spans of a collective arrive before its end.
func (s *rankStats) observe(e *Event) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if e.Kind == SpanEnded {
		s.spans = append(s.spans, e.Span)
		return
	}
	if e.Operation.IsP2P() {
		return
	}

	if s.group != e.Group { // each generation numbers its collectives anew
		s.group = e.Group
		s.ahead = nil
		s.barrier = Operation{}
	}
	if e.Operation.Name == "barrier" {
		s.barrier = e.Operation
		s.spans = s.spans[:0]
		return
	}
	s.addSpans()
	s.setLast(&e.Operation)
}

// addSpans adds s.spans to the totals. Spans overlap, so it sweeps over their edges in time order.
// Between two consecutive edges, the set of active stages is constant.
func (s *rankStats) addSpans() {
	s.edges = s.edges[:0]
	for _, span := range s.spans {
		s.totals.Bytes[span.Stage] += int64(span.Bytes)
		s.edges = append(s.edges,
			edge{at: span.Start, stage: span.Stage, delta: 1},
			edge{at: span.End, stage: span.Stage, delta: -1})
	}
	slices.SortFunc(s.edges, func(a, b edge) int { return cmp.Compare(a.at, b.at) })

	var open [StageCount]int
	var previous Time
	for _, e := range s.edges {
		s.addInterval(e.at.Sub(previous), &open)
		open[e.stage] += e.delta
		previous = e.at
	}
}

// addInterval adds to the totals an interval of length d, in which each stage had the given number of
// open spans.
func (s *rankStats) addInterval(d time.Duration, open *[StageCount]int) {
	activeStages := 0
	for stage, spans := range open {
		if spans > 0 {
			s.totals.Time[stage] += d
			activeStages++
		}
	}

	if activeStages > 0 {
		s.totals.Busy += d
	}
	if activeStages > 1 {
		s.totals.Overlapped += d
	}
}

// setLast makes op, which has just ended, and its spans the contents of Stats.Last. It empties s.spans.
func (s *rankStats) setLast(op *Operation) {
	if s.totals.Last == nil {
		s.totals.Last = new(Record)
	}
	last := s.totals.Last
	last.Group = *s.group
	last.Collectives = op.Seq
	last.Time = op.End

	last.Operations = last.Operations[:0]
	followsBarrier := s.barrier.Seq != 0 && s.barrier.Seq+1 == op.Seq
	if followsBarrier { // lets Align bound the clock offsets
		last.Operations = append(last.Operations, s.barrier)
	}
	last.Operations = append(last.Operations, *op)

	// Started collectives overlap, so a span may arrive before an earlier collective has ended.
	s.ahead = append(s.ahead, s.spans...)
	s.spans = s.spans[:0]

	last.Spans = last.Spans[:0]
	for _, span := range s.ahead {
		if span.Seq == op.Seq {
			last.Spans = append(last.Spans, span)
		}
	}
	s.ahead = slices.DeleteFunc(s.ahead, func(span Span) bool { return span.Seq <= op.Seq })
}
