package pipeline_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

type shallowQueues struct {
	transport.Transport
	depth int
}

func (s shallowQueues) Caps() transport.Caps {
	caps := s.Transport.Caps()
	caps.QueueDepth = s.depth
	return caps
}

// TestStartLimits counts the jobs that the last rank can start while none completes.
func TestStartLimits(t *testing.T) {
	tests := []struct {
		name               string
		plan               schedule.Plan
		bytes, depth, want int
	}{
		{"places", planOf(schedule.AllReduce, "flat", 2), 4, 256, pipeline.MaxStarted},
		{"queue depth", planOf(schedule.AllReduce, "flat", 2), 4, 16, 4},
		{"traffic", planOf(schedule.Broadcast, "flat", 2), 4 << 20, 256, 1 + 4},
		{"traffic of all senders", planOf(schedule.Reduce, "flat", 5), 1 << 20, 256, 1 + 4},
		{"the oldest has no limit", planOf(schedule.Broadcast, "flat", 2), 17 << 20, 256, 1},
		// Each has slots for all of its input and two fingerprints.
		{"scratch memory", planOf(schedule.AllReduce, "flat", 2), 256 << 10, 256, 1 + 31},
	}
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	require.NoError(t, err)

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			g := newTestGroup(t, test.plan, pipeline.Config{WorldSize: test.plan.Ranks}, 1,
				func(tr transport.Transport) transport.Transport { return shallowQueues{tr, test.depth} })
			rank := test.plan.Ranks - 1
			r := g.runners[rank]
			p := compilePlan(t, test.plan, rank, r.Selector(), test.bytes)
			count := test.bytes / reduce.Float32.Size()
			buffer, err := g.region(rank, make([]float32, count)) // Start does not access it
			require.NoError(t, err)

			for accepted := 0; ; accepted++ {
				j := newJob(p, reducer, count, buffer, buffer)
				j.SetSeq(uint64(1 + accepted))
				j.Method = r.Selector().Select(j)
				require.True(t, r.CanOverlap(j))

				started, err := r.Start(j)
				require.NoError(t, err)
				if !started {
					assert.Equal(t, test.want, accepted)
					return
				}
			}
		})
	}
}
