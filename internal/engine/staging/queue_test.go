package staging

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/hoststream"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// A steppedStream reaches its markers only when the test says so, and records its flushes.
type steppedStream struct {
	hoststream.Stream
	reached uint64
	flushes []reduce.Scope
}

func (s *steppedStream) Completed() (uint64, error) { return s.reached, nil }

func (s *steppedStream) Flush(scope reduce.Scope) error {
	s.flushes = append(s.flushes, scope)
	return nil
}

func poll(t *testing.T, q *Queue) []uint64 {
	ids, err := q.Poll(nil)
	require.NoError(t, err)
	return ids
}

func TestBatches(t *testing.T) {
	s := new(steppedStream)
	q := &Queue{Stream: s, MaxBatch: 30}
	m := mem.Bytes(make([]byte, 10))

	// The third copy fills the first batch, and Poll ends the second and the third.
	for id := range uint64(4) {
		require.NoError(t, q.Copy(id, m, m))
	}
	assert.Empty(t, poll(t, q))
	q.Fence(4)
	assert.Empty(t, poll(t, q))

	s.reached = 1
	assert.Equal(t, []uint64{0, 1, 2}, poll(t, q))
	assert.Equal(t, uint64(3), q.DoneSeq())
	assert.True(t, q.Busy())

	s.reached = 3
	assert.Equal(t, []uint64{3, 4}, poll(t, q))
	assert.False(t, q.Busy())
}

// TestSpansOfWaitingBatches checks that the trace does not show work as running while it is only enqueued.
func TestSpansOfWaitingBatches(t *testing.T) {
	var spans []observe.Span
	tracer := &record.Tracer{Subscriber: func(s observe.Span) { spans = append(spans, s) }}
	s := new(steppedStream)
	q := &Queue{Stream: s, MaxBatch: 1, tracer: tracer, stage: observe.Copying}

	for n := 1; n <= 3; n++ {
		m := mem.Bytes(make([]byte, n))
		require.NoError(t, q.Copy(NoID, m, m))
		q.Fence(NoID)
	}
	s.reached = 4
	poll(t, q)

	require.Len(t, spans, 3)
	for i := 1; i < len(spans); i++ {
		assert.Equal(t, i+1, spans[i].Bytes)
		assert.GreaterOrEqual(t, spans[i].Start, spans[i-1].End)
	}
}

// TestCPUQueueWorksAtOnce checks that work on the CPU does not wait for the end of its batch.
func TestCPUQueueWorksAtOnce(t *testing.T) {
	q := NewCPUQueue(nil, observe.Copying)
	dst := make([]byte, 1)

	require.NoError(t, q.Copy(7, mem.Bytes(dst), mem.Bytes([]byte{1})))
	assert.Equal(t, []byte{1}, dst)
	assert.Equal(t, []uint64{7}, poll(t, q))
}

func TestFlushOnlyAfterReceive(t *testing.T) {
	s := new(steppedStream)
	q := &Queue{Stream: s}
	flush := func(scopes ...reduce.Scope) []reduce.Scope {
		s.flushes = nil
		for _, scope := range scopes {
			require.NoError(t, q.Flush(scope))
		}
		return s.flushes
	}
	const own, all = reduce.ThisDevice, reduce.AllDevices

	assert.Empty(t, flush(own, all))
	q.Received()
	assert.Equal(t, []reduce.Scope{own, all}, flush(own, own, all, all, own))
	q.Received()
	assert.Equal(t, []reduce.Scope{all}, flush(all, own, all))
}
