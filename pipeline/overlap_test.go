package pipeline_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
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
		{"places", planOf(schedule.AllReduce, "flat", 2), 4, 256, job.MaxInFlight},
		{"queue depth", planOf(schedule.AllReduce, "flat", 2), 4, 16, 16},
		{"queue depth with two rounds", planOf(schedule.AllReduce, "pairwise", 2), 8, 16, 8},
		{"traffic", planOf(schedule.Broadcast, "flat", 2), 4 << 20, 256, 1 + 4},
		{"traffic of all senders", planOf(schedule.Reduce, "flat", 5), 1 << 20, 256, 1 + 4},
		{"the oldest has no limit", planOf(schedule.Broadcast, "flat", 2), 17 << 20, 256, 1},
		// Each has scratch buffers for all of its input and two fingerprints.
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

// localJobs returns the Runner of the first of two local ranks, and a function that returns a new job of so many bytes
// for it.
func localJobs(t *testing.T, collective schedule.Collective) (*pipeline.Runner, func(bytes int) *job.Job) {
	r := newLocalGroup(t, 2, hideAll, false, pipeline.Config{}).runners[0]
	sched, err := schedule.Lookup(collective, "direct", schedule.Shape{Ranks: 2})
	require.NoError(t, err)
	p, err := program.Compile(sched, 0)
	require.NoError(t, err)

	var reducer *reduce.Reducer
	if collective.Reduces() {
		reducer, err = reduce.Sum.Reducer(reduce.Float32)
		require.NoError(t, err)
	}
	return r, func(bytes int) *job.Job {
		buffer := &staging.Unregistered{M: mem.Bytes(make([]byte, bytes))}
		j := newJob(p, reducer, bytes/reduce.Float32.Size(), buffer, buffer)
		j.Method = r.Selector().Select(j)
		return j
	}
}

func TestStepsWithinHostTakeAtMostHalfOfTheBlocks(t *testing.T) {
	const piece, blocks, chunks = 16 << 10, 16, 2
	const want = (blocks/2 - 1) / chunks

	r, newJob := localJobs(t, schedule.AllReduce)
	assert.True(t, r.CanOverlap(newJob(chunks*piece)))
	assert.False(t, r.CanOverlap(newJob(chunks*(4<<20)+reduce.Float32.Size())))

	for i := range want + 1 {
		started, err := r.Start(newJob(chunks * piece))
		require.NoError(t, err)
		assert.Equal(t, i < want, started, "job %d", i)
	}
}

// A short collective overlaps with others only as a script.
func TestShortJobRunsAlone(t *testing.T) {
	r, broadcast := localJobs(t, schedule.Broadcast)
	assert.False(t, r.CanOverlap(broadcast(pipeline.MaxShort)))
	assert.True(t, r.CanOverlap(broadcast(pipeline.MaxShort+reduce.Float32.Size())))
}

// TestLongJobStartsAlone tries both orders of a job with several pieces and one with an inline message.
func TestLongJobStartsAlone(t *testing.T) {
	const short, long = 4, 1 << 20
	for _, sizes := range [][2]int{{short, long}, {long, short}, {long, long}} {
		r, broadcast := localJobs(t, schedule.Broadcast)
		for i, size := range sizes {
			started, err := r.Start(broadcast(size))
			require.NoError(t, err)
			assert.Equal(t, i == 0, started, "job %d of %v", i, sizes)
		}
	}
}

func TestRunRejectsWrongOrder(t *testing.T) {
	r, broadcast := localJobs(t, schedule.Broadcast)
	jobs := []*job.Job{broadcast(4), broadcast(8)}
	for _, j := range jobs {
		started, err := r.Start(j)
		require.NoError(t, err)
		require.True(t, started)
	}
	assert.ErrorContains(t, r.Run(t.Context(), jobs[1]), "before one that was started earlier")
}
