package observe_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/observe"
)

// A subgroup inherits the observer of its parent, and their collectives may run at the same time.
func TestStatsKeepGroupsAndRanksApart(t *testing.T) {
	var collector observe.StatsCollector
	groups := []*observe.Group{{Name: "world"}, {Name: "world", Rank: 1}, {Name: "tensor"}}

	span := observe.Span{Stage: observe.Sending, Bytes: 100}
	for _, g := range groups {
		collector.Observe(t.Context(), observe.Event{Kind: observe.SpanEnded, Group: g, Span: span})
	}
	op := observe.Operation{Name: "allreduce", Seq: 1}
	for _, g := range groups {
		collector.Observe(t.Context(), observe.Event{Kind: observe.OperationEnded, Group: g, Operation: op})
	}

	for _, g := range groups {
		assert.EqualValues(t, span.Bytes, collector.Take(g.Name, g.Rank).Bytes[observe.Sending], "%+v", g)
		assert.Zero(t, collector.Take(g.Name, g.Rank), "second call")
	}
}

func TestStatsLast(t *testing.T) {
	var collector observe.StatsCollector
	group := &observe.Group{Name: "world", Generation: 1}
	endSpan := func(seq uint64) {
		span := observe.Span{Seq: seq}
		collector.Observe(t.Context(), observe.Event{Kind: observe.SpanEnded, Group: group, Span: span})
	}
	endCollective := func(seq uint64) {
		op := observe.Operation{Name: "allreduce", Seq: seq}
		collector.Observe(t.Context(), observe.Event{Kind: observe.OperationEnded, Group: group, Operation: op})
	}

	// Collectives overlap.
	endSpan(2)
	endSpan(1)
	endCollective(1)
	endSpan(3)
	endCollective(2)
	assert.Equal(t, observe.Spans{{Seq: 2}}, collector.Take("world", 0).Last.Spans)

	// The group shrinks before collective 4 ends.
	endSpan(4)
	endCollective(3)
	group = &observe.Group{Name: "world", Generation: 2}
	endCollective(4)

	last := collector.Take("world", 0).Last
	assert.Equal(t, *group, last.Group)
	assert.Empty(t, last.Spans)
}
