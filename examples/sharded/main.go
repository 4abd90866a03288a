// Command sharded fits a linear model with a sharded Adam optimizer, as in stage 1 of ZeRO (Rajbhandari et al.,
// 2020). Each rank keeps the moments of only its part of the weights. ReduceScatterV gives it the gradient of that
// part, and AllGatherV distributes the updated parts.
//
// With -kill, the last rank kills itself in the given step. The others return to the latest checkpoint, and divide
// the moments among themselves. They divide them once more if the launcher's replacement arrives in time.
//
//	go build ./examples/sharded && ringo run -np 4 --restarts 1 ./sharded -kill 130
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/reduce"
)

// checkpointPeriod is the number of steps between checkpoints.
const checkpointPeriod = 50

// options holds the settings of a run.
type options struct {
	dir      string
	steps    int
	killStep int
}

func main() {
	var o options
	flag.StringVar(&o.dir, "dir", "checkpoints", "the `directory` for checkpoints")
	flag.IntVar(&o.steps, "steps", 300, "the `number` of steps")
	flag.IntVar(&o.killStep, "kill", -1, "the `step` in which the last rank kills itself")
	flag.Parse()

	ddp.Exit(run(context.Background(), o))
}

func run(ctx context.Context, o options) (err error) {
	job, err := ddp.Join(ctx, ddp.Config{})
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, job.Close()) }()

	if job.Joining() || job.Rank() != job.Size()-1 {
		o.killStep = -1
	}
	weights, err := fit(ctx, job, o)
	if err != nil {
		return err
	}

	if job.IsLeader() {
		fmt.Printf("weights: %.3f\n", weights)
	}
	return nil
}

// fit returns the fitted weights, which are the same on all ranks.
func fit(ctx context.Context, job *ddp.Job, o options) ([]float64, error) {
	for {
		weights, err := train(ctx, job, o)
		if !errors.Is(err, ddp.ErrRanksChanged) {
			return weights, err
		}
		debug.FreeOSMemory() // frees the old parts before train allocates the new ones
	}
}

// train divides the optimizer among the current ranks, and trains from the latest checkpoint until they change.
func train(ctx context.Context, job *ddp.Job, o options) ([]float64, error) {
	m := newModel(job.Rank(), job.Size())
	state := &ddp.Tensors{
		ddp.NewTensor("weights", m.weights),
		ddp.NewTensor("mean", m.adam.mean).Part(m.offset, len(m.weights)),
		ddp.NewTensor("variance", m.adam.variance).Part(m.offset, len(m.weights)),
	}
	if err := job.Resume(ctx, o.dir, state); err != nil {
		return nil, err
	}

	for job.Step() < o.steps {
		if err := checkpoint(ctx, job, state); err != nil {
			return nil, err
		}
		if err := job.Next(ctx, state); errors.Is(err, ddp.ErrStopped) {
			return nil, cmp.Or(job.Checkpoint(ctx, state), err)
		} else if err != nil {
			return nil, err
		}

		if job.Step() == o.killStep {
			return nil, killSelf()
		}
		if err := step(ctx, job, m); err != nil {
			return nil, err
		}
	}
	return m.weights, job.Checkpoint(ctx, state)
}

// checkpoint saves the state if that is due.
func checkpoint(ctx context.Context, job *ddp.Job, state ddp.State) error {
	switch {
	case job.Step() == 0: // the job cannot survive a failure until it has a checkpoint
		return job.Checkpoint(ctx, state)
	case job.Step()%checkpointPeriod == 0:
		return job.StartCheckpoint(ctx, state)
	}
	return nil
}

// step updates the model with the gradient of all samples.
func step(ctx context.Context, job *ddp.Job, m *model) error {
	m.computeGradient(job.Shard(samples))

	// Do may repeat a callback, so the update stays outside.
	err := job.Do(ctx, func(g *allreduce.Group) error {
		return allreduce.ReduceScatterV(ctx, g, m.ownGradient, m.gradient, m.counts, reduce.Sum)
	})
	if err != nil {
		return err
	}

	m.adam.update(m.ownWeights, m.ownGradient, job.Step())
	err = job.Do(ctx, func(g *allreduce.Group) error {
		return allreduce.AllGatherV(ctx, g, m.weights, m.ownWeights, m.counts)
	})
	if err != nil {
		return err
	}

	job.EndStep()
	return nil
}

// killSelf ends the process without any cleanup.
func killSelf() error {
	self, err := os.FindProcess(os.Getpid())
	if err != nil {
		return err
	}
	return self.Kill()
}
