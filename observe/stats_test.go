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
