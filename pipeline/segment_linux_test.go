package pipeline_test

import (
	"bytes"
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestSegmentsWithWireDatatype checks that each segment of a prescaled sum covers its own part of the
// buffers, whether or not the elements are wider on the wire.
func TestSegmentsWithWireDatatype(t *testing.T) {
	for _, typ := range []reduce.Type{reduce.Float32, reduce.F16, reduce.BF16} {
		t.Run(typ.String(), func(t *testing.T) { testSegments(t, typ) })
	}
}

func testSegments(t *testing.T, typ reduce.Type) {
	const (
		count       = 10_001
		segmentSize = 8 << 10 // far below the size that Select uses
		prescale    = 0.5
	)
	values := make([]float32, count)
	for i := range values {
		values[i] = float32(i % 61) // the sums are exact in every type
	}
	scaled := func(factor float64) []byte {
		b := make([]byte, count*typ.Size())
		reduce.Convert(b, typ, mem.Of(values).Bytes(), reduce.Float32, factor)
		return b
	}

	g := newMessageGroup(t, "rud", pipeline.Config{})
	jobs := make([]*job.Job, len(g.runners))
	results := make([][]byte, len(jobs))
	for rank, runner := range g.runners {
		reducer, err := reduce.Sum.Narrow().Reducer(reduce.Float32)
		require.NoError(t, err)
		j := g.newJob(t, rank, schedule.AllReduce, "ring", elementType{typ: typ, op: reduce.Sum}, count)
		j.SetWire(&job.Wire{From: typ, To: reduce.Float32, Prescale: prescale, Job: &job.Job{Reducer: reducer}})
		j.Prepare()
		j.Method = runner.Selector().Select(j)
		j.Method.SegmentSize = segmentSize

		var input []byte
		j.Source, input = g.buffer(t, rank, j.SourceLen)
		j.Result, results[rank] = g.buffer(t, rank, j.ResultLen)
		copy(input, scaled(1))
		jobs[rank] = j
	}

	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for rank, j := range jobs {
		wg.Go(func() {
			if !assert.NoError(t, g.runners[rank].Run(ctx, j), "rank %d", rank) {
				cancel()
			}
		})
	}
	wg.Wait()

	want := scaled(prescale * float64(len(jobs)))
	for rank, got := range results {
		assert.True(t, bytes.Equal(want, got), "rank %d: wrong sum", rank)
	}
}
