package racks

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/reduce"
)

// This file has the jobs of TestMeasuredHints and TestMeshUplinkBytes. They use the default settings, and know
// nothing about hints. A timed wait stands in for computing, since all ranks share the machine's CPUs.

// A plan tells the ranks what to run.
type plan struct {
	Program string
	Steps   int

	// These apply to a mesh.
	Untimed   bool   // the ranks do not compute
	Positions string // the position of each rank in the grid, one digit each, instead of NewMesh
}

// A worker is one rank of a program.
type worker struct {
	*harness.Worker
	plan
}

// findProgram returns the named program, or nil.
func findProgram(name string) func(context.Context, worker) error {
	switch name {
	case "ddp":
		return trainWithOverlap
	case "alltoall", "alltoallv":
		return func(ctx context.Context, w worker) error { return routeTokens(ctx, w, name == "alltoallv") }
	}
	if job, ok := meshJobs[name]; ok {
		return job.run
	}
	return nil
}

// runProgram is the workload.
func runProgram(ctx context.Context, w *harness.Worker, p plan) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	return findProgram(p.Program)(ctx, worker{w, p})
}

// repeat calls step, and reports the mean seconds of the calls after the first two, which open the connections.
func (w worker) repeat(step func() error) error {
	const warmup = 2

	var start time.Time
	for i := range w.Steps {
		if i == warmup {
			start = time.Now()
		}
		if err := step(); err != nil {
			return err
		}
	}

	return w.Report(time.Since(start).Seconds() / float64(w.Steps-warmup))
}

// trainWithOverlap reduces a gradient of 4 MiB in four buckets, during the backward pass.
func trainWithOverlap(ctx context.Context, w worker) (err error) {
	const (
		layers       = 8
		forward      = 100 * time.Millisecond
		backward     = 200 * time.Millisecond
		layerWeights = 128 << 10
	)

	job, err := ddp.Join(ctx, ddp.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, job.Close()) }()

	reducer, err := ddp.NewReducer[float32](ctx, job, slices.Repeat([]int{layerWeights}, layers))
	if err != nil {
		return err
	}
	defer reducer.Close()

	state := &ddp.Tensors{ddp.NewTensor("weights", make([]float32, layers*layerWeights))}
	gradient := make([]float32, layerWeights)
	compute := func() error {
		reducer.Begin(ctx, 1)
		sleep.For(ctx, forward)
		for layer := range layers {
			sleep.For(ctx, backward/layers)
			reducer.Ready(layer, gradient)
		}
		return nil
	}

	return w.repeat(func() error {
		if err := job.Next(ctx, state); err != nil {
			return err
		}
		_, err := reducer.Run(ctx, compute)
		return err
	})
}

// A meshJob runs the forward and then the backward passes of some microbatches through each pipeline, as GPipe does.
// The replicas of each stage then average their gradients.
type meshJob struct {
	stages          int
	activationBytes int
	statesBytes     bool // in its dimensions
}

const (
	microbatches  = 4
	gradientBytes = 4 << 20
)

// meshJobs holds the variants of the job by name.
var meshJobs = map[string]meshJob{
	"mesh":          {stages: 2, activationBytes: 1 << 20},
	"weighted-mesh": {stages: 2, activationBytes: 1 << 20, statesBytes: true},
	"deep-mesh":     {stages: 4, activationBytes: 1 << 20},
	"light-mesh":    {stages: 2, activationBytes: 128 << 10}, // its sends do not wait for the receiver
}

func (j meshJob) run(ctx context.Context, w worker) (err error) {
	const (
		forward  = 20 * time.Millisecond
		backward = 40 * time.Millisecond
	)

	world, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, world.Close()) }()

	pipeline, data, err := j.groups(ctx, world, w.Positions)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, pipeline.Close(), data.Close()) }()

	activations := make([]byte, j.activationBytes)
	gradient := make([]float32, gradientBytes/4)
	return w.repeat(func() error {
		if err := w.pass(ctx, pipeline, activations, +1, forward); err != nil {
			return err
		}
		if err := w.pass(ctx, pipeline, activations, -1, backward); err != nil {
			return err
		}
		return allreduce.AllReduce(ctx, data, gradient, reduce.Avg)
	})
}

// groups returns the groups of a mesh, unless positions dictates them.
func (j meshJob) groups(ctx context.Context, world *allreduce.Group, positions string) (pipeline, data *allreduce.Group, err error) {
	replicas := world.Size() / j.stages
	if positions != "" {
		position := int(positions[world.Rank()] - '0')
		if pipeline, err = world.Split(ctx, position%replicas, position); err != nil {
			return nil, nil, err
		}
		data, err = world.Split(ctx, position/replicas, position)
		return pipeline, data, err
	}

	dimensions := []allreduce.Dimension{{Name: "pipeline", Size: j.stages}, {Name: "data"}}
	if j.statesBytes {
		dimensions[0].Pattern = placement.Pipeline
		dimensions[0].Bytes = float64(microbatches * j.activationBytes)
		dimensions[1].Bytes = ringBytes(replicas)
	}
	mesh, err := allreduce.NewMesh(ctx, world, dimensions...)
	if err != nil {
		return nil, nil, err
	}
	if pipeline, err = mesh.Group("pipeline"); err != nil {
		return nil, nil, err
	}
	data, err = mesh.Group("data")
	return pipeline, data, err
}

// ringBytes returns what each member of a ring sends to reduce the gradient.
func ringBytes(members int) float64 { return 2 * gradientBytes * float64(members-1) / float64(members) }

// pass moves all microbatches through this rank's stage, in the direction of the next (+1) or the previous one (-1).
func (w worker) pass(ctx context.Context, pipeline *allreduce.Group, activations []byte, direction int, compute time.Duration) error {
	previous, next := pipeline.Rank()-direction, pipeline.Rank()+direction
	isStage := func(rank int) bool { return rank >= 0 && rank < pipeline.Size() }

	for range microbatches {
		if isStage(previous) {
			if err := allreduce.Recv(ctx, pipeline, activations, previous); err != nil {
				return err
			}
		}
		if !w.Untimed {
			sleep.For(ctx, compute)
		}
		if isStage(next) {
			if err := allreduce.Send(ctx, pipeline, activations, next); err != nil {
				return err
			}
		}
	}
	return nil
}

// routeTokens sends 1 MiB of tokens to their experts and back, as a mixture-of-experts layer does, and then sums the
// loss. If skewed is set, the expert of rank 0 gets four times as many tokens as each other one.
func routeTokens(ctx context.Context, w worker, skewed bool) (err error) {
	const (
		block   = 128 << 10
		compute = 100 * time.Millisecond // before and between the two exchanges
	)

	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()

	tokenCounts := slices.Repeat([]int{block}, g.Size())
	if skewed {
		tokenCounts[0] *= 4
	}
	routedCounts := slices.Repeat([]int{tokenCounts[g.Rank()]}, g.Size())
	tokens := make([]byte, tokenCounts[0]+block*(g.Size()-1))
	routed := make([]byte, routedCounts[0]*g.Size())

	exchange := func(dst, src []byte, dstCounts, srcCounts []int) error {
		sleep.For(ctx, compute)
		if skewed {
			return allreduce.AllToAllV(ctx, g, dst, src, srcCounts, dstCounts)
		}
		return allreduce.AllToAll(ctx, g, dst, src)
	}

	return w.repeat(func() error {
		if err := exchange(routed, tokens, routedCounts, tokenCounts); err != nil {
			return err
		}
		if err := exchange(tokens, routed, tokenCounts, routedCounts); err != nil {
			return err
		}
		return allreduce.AllReduce(ctx, g, []float32{1}, reduce.Sum)
	})
}
