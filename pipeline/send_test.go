package pipeline

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/hoststream"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A stalledStream reports no progress until it is resumed.
type stalledStream struct {
	hoststream.Stream
	resumed bool
}

func (s *stalledStream) Completed() (uint64, error) {
	if !s.resumed {
		return 0, nil
	}
	return s.Stream.Completed()
}

// TestSendsKeepTheirOrder delays the copy that rank 0 needs to send its input. Its next send, of a
// reduced chunk, needs no copy and becomes ready meanwhile.
func TestSendsKeepTheirOrder(t *testing.T) {
	t.Run("bounce buffer", func(t *testing.T) {
		testSendOrder(t, func(fr *fakeRank) {
			fr.job.Source = job.Buffer{Region: &staging.Unregistered{M: mem.Of(slices.Clone(fr.data))}}
		})
	})

	t.Run("conversion", func(t *testing.T) {
		testSendOrder(t, func(fr *fakeRank) {
			onWire := &job.Job{Reducer: fr.job.Reducer}
			fr.job.SetWire(&job.Wire{From: reduce.Float32, To: reduce.Float32, Prescale: 1, Job: onWire})
			fr.job.Prepare()
		})
	})
}

func testSendOrder(t *testing.T, forceCopy func(*fakeRank)) {
	const ranks, count = 2, 32 // one sub-chunk per chunk
	sched, err := schedule.Lookup(schedule.AllReduce, "ring", schedule.Shape{Ranks: ranks})
	require.NoError(t, err)

	s := &scenario{t: t, wires: map[direction]*wire{}}
	for rank := range ranks {
		s.ranks = append(s.ranks, newFakeRank(t, s, sched, rank, count, Config{SubChunk: 64, Depth: 2}))
	}
	for _, fr := range s.ranks {
		forceCopy(fr)
		fr.begin(t)
	}
	settle := func() {
		for turn := range 20 * ranks { // more than the whole collective takes
			s.progress(turn % ranks)
		}
	}

	copies := new(stalledStream)
	slow := s.ranks[0].loop
	slow.executor.out.Stream = copies
	settle()
	assert.Len(t, slow.sends[0].deferred, 2, "waiting sends")

	copies.resumed = true
	settle()
	for rank, fr := range s.ranks {
		assert.True(t, fr.loop.finished(), "rank %d has not finished", rank)
		assert.Equal(t, []float32{3}, fr.result(), "rank %d", rank)
	}
}
