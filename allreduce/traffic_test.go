package allreduce_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// recordsOf runs a program on 4 ranks in virtual time, and returns their records after Close.
func recordsOf(t *testing.T, program func(context.Context, *allreduce.Group) error) []*observe.Record {
	records := make([]*observe.Record, 4)
	synctest.Test(t, func(t *testing.T) {
		network := modeledNetwork(inproc.Config{Latency: 10 * time.Microsecond})
		allreducetest.Run(t, len(records), func(ctx context.Context, g *allreduce.Group) error {
			err := errors.Join(program(ctx, g), g.Close())
			records[g.Rank()] = g.FlightRecord()
			return err
		}, allreducetest.InProcess(), allreducetest.Configure(func(c *allreduce.Config) { c.Drivers = []transport.Driver{network} }))
	})
	return records
}

// repeatSteps calls step 20 times, with some computing in between.
func repeatSteps(ctx context.Context, step func() error) error {
	for range 20 {
		sleep.For(ctx, time.Millisecond)
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// trainOnMesh broadcasts parameters, and then sends two microbatches and reduces one gradient in each step.
func trainOnMesh(ctx context.Context, g *allreduce.Group) error {
	mesh, err := allreduce.NewMesh(ctx, g, allreduce.Dimension{Name: "pipeline", Size: 2}, allreduce.Dimension{Name: "data"})
	if err != nil {
		return err
	}
	defer mesh.Close()

	for range 10 {
		if err := allreduce.Broadcast(ctx, g, make([]byte, 100), 0); err != nil {
			return err
		}
	}
	if err := g.Barrier(ctx); err != nil {
		return err
	}

	pipeline, pipelineErr := mesh.Group("pipeline")
	data, dataErr := mesh.Group("data")
	if err := errors.Join(pipelineErr, dataErr); err != nil {
		return err
	}

	transfer := allreduce.Send[byte]
	if pipeline.Rank() == 1 {
		transfer = allreduce.Recv[byte]
	}
	activations := make([]byte, 3000)
	return repeatSteps(ctx, func() error {
		return errors.Join(
			transfer(ctx, pipeline, activations, 1-pipeline.Rank()),
			transfer(ctx, pipeline, activations, 1-pipeline.Rank()),
			allreduce.AllReduce(ctx, data, make([]float32, 2000), reduce.Sum),
			g.Barrier(ctx))
	})
}

func TestMeasureMesh(t *testing.T) {
	records := recordsOf(t, trainOnMesh)
	gradient := []placement.Operation{{Name: "allreduce", Calls: 1, Bytes: 8000}}
	activations := []placement.Operation{{Name: "send", Calls: 2, Blocks: "none", Messages: []placement.Message{{To: 1, Bytes: 3000}}}}

	for _, available := range [][]*observe.Record{records, records[1:]} {
		job, err := placement.Measure(available)
		require.NoError(t, err)

		assert.Equal(t, 4, job.Ranks)
		assert.Positive(t, job.StepS)
		assert.Equal(t, placement.Mesh{{Name: "pipeline", Size: 2}, {Name: "data", Size: 2}}, job.Mesh)
		assert.Equal(t, []placement.Group{
			{Name: "data", Ranks: []int{0, 1}, Operations: gradient},
			{Name: "data", Ranks: []int{2, 3}, Operations: gradient},
			{Name: "pipeline", Ranks: []int{0, 2}, Operations: activations},
			{Name: "pipeline", Ranks: []int{1, 3}, Operations: activations},
			{Name: "world", Operations: []placement.Operation{{Name: "barrier", Calls: 1}}},
		}, job.Groups, "the broadcasts are not part of a step")
	}
}

func TestMeasureAllToAllV(t *testing.T) {
	job, err := placement.Measure(recordsOf(t, func(ctx context.Context, g *allreduce.Group) error {
		// Each rank sends 100 elements to rank 0.
		sent := []int{100, 0, 0, 0}
		received := make([]int, g.Size())
		var dst []int32
		if g.Rank() == 0 {
			received = []int{100, 100, 100, 100}
			dst = make([]int32, 400)
		}
		return repeatSteps(ctx, func() error {
			return errors.Join(allreduce.AllToAllV(ctx, g, dst, make([]int32, 100), sent, received), g.Barrier(ctx))
		})
	}))
	require.NoError(t, err)

	blocks := []placement.Message{{From: 1, Bytes: 400}, {From: 2, Bytes: 400}, {From: 3, Bytes: 400}}
	operations := []placement.Operation{{Name: "alltoallv", Calls: 1, Messages: blocks}, {Name: "barrier", Calls: 1}}
	assert.Equal(t, []placement.Group{{Name: "world", Operations: operations}}, job.Groups)
}

func TestMeasureOverlap(t *testing.T) {
	job, err := placement.Measure(recordsOf(t, func(ctx context.Context, g *allreduce.Group) error {
		bucket := make([]float32, 16<<10)
		return repeatSteps(ctx, func() error {
			w, err := g.Start(ctx, allreduce.AllReduceRequest(bucket, bucket, reduce.Sum))
			if err != nil {
				return err
			}
			sleep.For(ctx, 2*time.Millisecond)
			return errors.Join(w.Wait(ctx), allreduce.AllReduce(ctx, g, bucket, reduce.Sum))
		})
	}))
	require.NoError(t, err)

	require.Len(t, job.Groups, 1)
	assert.Positive(t, job.Groups[0].Overlap)
	assert.LessOrEqual(t, job.Groups[0].Overlap, 0.5, "every other AllReduce blocks")
	assert.Positive(t, job.Groups[0].WindowS)
}

func TestMeasureNeedsSteps(t *testing.T) {
	_, err := placement.Measure(recordsOf(t, func(ctx context.Context, g *allreduce.Group) error { return g.Barrier(ctx) }))
	assert.ErrorContains(t, err, "measure the job after more steps")
}
