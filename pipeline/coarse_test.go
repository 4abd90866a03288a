package pipeline

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// hostsOf returns the shape of so many hosts with perHost ranks each, which share memory.
func hostsOf(hosts, perHost int) schedule.Shape {
	shape := schedule.Shape{Ranks: hosts * perHost, Hosts: make([][]int, hosts), Shared: true}
	for rank := range shape.Ranks {
		shape.Hosts[rank/perHost] = append(shape.Hosts[rank/perHost], rank)
	}
	return shape
}

func TestCoarseSubChunkSize(t *testing.T) {
	for _, test := range []struct {
		name       string
		collective schedule.Collective
		algorithm  string
		shape      schedule.Shape
		converts   bool
		bytes      int // in the wire datatype
		want       int
	}{
		{"whole chunks", schedule.AllReduce, "hierarchical", hostsOf(2, 8), false, 25 << 20, 1600 << 10},
		{"even halves", schedule.AllReduce, "hierarchical", hostsOf(2, 8), true, 50 << 20, 1600 << 10},
		{"limited by the outbox", schedule.AllReduce, "hierarchical", hostsOf(8, 8), false, 1 << 30, 2 << 20},
		{"limited by pinned memory", schedule.AllReduce, "ring", hostsOf(8, 1), false, 256 << 20, 1 << 20},
		{"maximum", schedule.AllReduce, "ring", hostsOf(2, 1), false, 256 << 20, 4 << 20},
		{"enough for five stages", schedule.AllReduce, "ring", hostsOf(2, 1), false, 8 << 20, 1 << 20},
		{"one for each host of a chain", schedule.Broadcast, "hierarchical", hostsOf(16, 1), false, 16 << 20, 1 << 20},
		{"too small to split", schedule.Broadcast, "hierarchical", hostsOf(16, 1), false, 768 << 10, 768 << 10},
	} {
		sched, err := schedule.Lookup(test.collective, test.algorithm, test.shape)
		require.NoError(t, err)
		layout := sched.Layout(float32Size, test.bytes/float32Size)
		assert.Equal(t, test.want, coarseSubChunkSize(sched, &layout, test.converts, defaultCoarseSubChunk, 1), test.name)
	}
}

// TestCoarseOutbox checks that every route has its cells, on the largest host and on any smaller one.
func TestCoarseOutbox(t *testing.T) {
	cfg := Config{Coarse: true}
	for largest := 2; largest <= 64; largest++ {
		sched, err := schedule.Lookup(schedule.AllReduce, "hierarchical", hostsOf(2, largest))
		require.NoError(t, err)
		layout := sched.Layout(float32Size, 1<<28)
		size := coarseSubChunkSize(sched, &layout, false, defaultCoarseSubChunk, 1)

		for ranks := 2; ranks <= largest; ranks++ {
			capacity := cfg.outboxCapacity(ranks)
			outbox := newOutboxLayout(2*(ranks-1), size, capacity)
			require.GreaterOrEqual(t, outbox.cells, minOutboxCells, "%d of %d ranks", ranks, largest)
			require.LessOrEqual(t, outbox.size(), capacity, "%d of %d ranks", ranks, largest)
		}
	}
}
