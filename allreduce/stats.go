package allreduce

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// Stats summarizes the spans of a rank's collectives, other than barriers. The arrays are indexed by
// [observe.Stage].
type Stats struct {
	// Time is the time during which at least one sub-chunk was in each stage.
	Time [observe.StageCount]time.Duration
	// Bytes is the amount of data that passed through each stage.
	Bytes [observe.StageCount]int64
	// Busy is the time during which at least one stage was active, and Overlapped the time during
	// which at least two were.
	Busy, Overlapped time.Duration
	// Last holds the latest collective with its spans, preceded by the barrier before it, if there was
	// one. It is nil if there was no collective.
	Last *observe.Record
}

// Overlap returns the fraction of the busy time during which at least two stages were active.
func (s *Stats) Overlap() float64 {
	if s.Busy <= 0 {
		return 0
	}
	return float64(s.Overlapped) / float64(s.Busy)
}

// Stats returns the measurements of the collectives that have completed since the previous call. They
// are empty unless Tuning.CollectStats is set.
func (g *Group) Stats() Stats {
	c := &g.stats
	c.mu.Lock()
	defer c.mu.Unlock()

	totals := c.totals
	c.totals = Stats{}
	return totals
}

// A statsCollector is the observer behind Group.Stats.
type statsCollector struct {
	mu      sync.Mutex
	totals  Stats             // since the last call of Group.Stats
	spans   observe.Spans     // of the running collective
	barrier observe.Operation // the latest one
	edges   []edge            // scratch space of addSpans
}

// An edge is the start or the end of a span.
type edge struct {
	at    observe.Time
	stage observe.Stage
	delta int // change in the number of open spans: 1 at the start, -1 at the end
}

// WantsSpans implements observe.Observer.
func (*statsCollector) WantsSpans() bool { return true }

// Observe implements observe.Observer. The spans of a collective arrive before its end.
func (c *statsCollector) Observe(_ context.Context, e observe.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if e.Kind == observe.SpanEnded {
		c.spans = append(c.spans, e.Span)
		return
	}
	collectiveEnded := e.Kind == observe.OperationEnded && !e.Operation.IsP2P()
	if !collectiveEnded {
		return
	}

	if e.Operation.Name == "barrier" {
		c.barrier = e.Operation
		c.spans = c.spans[:0]
		return
	}
	c.addSpans()
	c.setLast(e.Group, &e.Operation)
}

// addSpans adds c.spans to the totals. Spans overlap, so it sweeps over their edges in time order.
// Between two consecutive edges, the set of active stages is constant.
func (c *statsCollector) addSpans() {
	c.edges = c.edges[:0]
	for _, span := range c.spans {
		c.totals.Bytes[span.Stage] += int64(span.Bytes)
		c.edges = append(c.edges,
			edge{at: span.Start, stage: span.Stage, delta: 1},
			edge{at: span.End, stage: span.Stage, delta: -1})
	}
	slices.SortFunc(c.edges, func(a, b edge) int { return cmp.Compare(a.at, b.at) })

	var open [observe.StageCount]int
	var previous observe.Time
	for _, e := range c.edges {
		c.addInterval(e.at.Sub(previous), &open)
		open[e.stage] += e.delta
		previous = e.at
	}
}

// addInterval adds to the totals an interval of length d, in which each stage had the given number of
// open spans.
func (c *statsCollector) addInterval(d time.Duration, open *[observe.StageCount]int) {
	activeStages := 0
	for stage, spans := range open {
		if spans > 0 {
			c.totals.Time[stage] += d
			activeStages++
		}
	}

	if activeStages > 0 {
		c.totals.Busy += d
	}
	if activeStages > 1 {
		c.totals.Overlapped += d
	}
}

// setLast makes op, which has just ended, and c.spans the contents of Stats.Last.
func (c *statsCollector) setLast(group *observe.Group, op *observe.Operation) {
	if c.totals.Last == nil {
		c.totals.Last = &observe.Record{Group: *group}
	}
	last := c.totals.Last
	last.Collectives = op.Seq
	last.Time = op.End

	last.Operations = last.Operations[:0]
	followsBarrier := c.barrier.Seq != 0 && c.barrier.Seq+1 == op.Seq
	if followsBarrier { // lets observe.Align bound the clock offsets
		last.Operations = append(last.Operations, c.barrier)
	}
	last.Operations = append(last.Operations, *op)

	// The next collective reuses the memory of the spans that these replace.
	replaced := last.Spans
	last.Spans = c.spans
	c.spans = replaced[:0]
}
