// Command scheduled is a training job that a scheduler can preempt and resume. It fits one weight, and
// waits for a timer in place of the computation of a real model.
//
//	ringsim deploy --cluster 1x4 --trace examples/scheduled/jobs.csv --policy srtf \
//		--command 'bin/scheduled -dir "$RINGSIM_DIR" -duration $RINGSIM_DURATION'
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"time"

	"github.com/ringo-ccl/ringo/ddp"
)

func main() {
	dir := flag.String("dir", ".", "directory of the checkpoints")
	duration := flag.Duration("duration", 10*time.Second, "total time of all steps")
	step := flag.Duration("step", 250*time.Millisecond, "time per step, including communication")
	flag.Parse()
	if *step <= 0 {
		log.Fatal("-step must be positive")
	}

	steps := int(*duration / *step)
	ddp.Exit(run(context.Background(), *dir, steps, *step))
}

func run(ctx context.Context, dir string, steps int, stepTime time.Duration) error {
	job, err := ddp.Join(ctx, ddp.Config{})
	if err != nil {
		return err
	}

	err = resumeAndTrain(ctx, job, dir, []float64{0}, steps, stepTime)
	return errors.Join(err, job.Close())
}

func resumeAndTrain(ctx context.Context, job *ddp.Job, dir string, weights []float64, steps int, stepTime time.Duration) error {
	state := ddp.Tensors{ddp.NewTensor("weights", weights)}
	if err := job.Resume(ctx, dir, state); err != nil {
		return err
	}
	err := train(ctx, job, state, weights, steps, stepTime)

	// Preemption is not a failure: all ranks have stopped at the same step, with the same weights.
	if err != nil && !errors.Is(err, ddp.ErrStopped) {
		return err
	}
	if err := job.Checkpoint(ctx, state); err != nil {
		return err
	}
	return err // the exit status tells a stop from the end of training
}

// train minimizes the squared distance between the weight and a target.
func train(ctx context.Context, job *ddp.Job, state ddp.State, weights []float64, steps int, stepTime time.Duration) error {
	const target, learningRate = 3, 0.02

	reducer, err := ddp.NewReducer[float64](ctx, job, []int{len(weights)})
	if err != nil {
		return err
	}
	defer reducer.Close()

	computed := time.Tick(stepTime)
	for job.Step() < steps {
		if err := job.Next(ctx, state); err != nil {
			return err
		}

		residual := weights[0] - target
		_, err := reducer.Run(ctx, func() error {
			<-computed
			reducer.Begin(ctx, 1)
			reducer.Ready(0, []float64{2 * residual})
			return nil
		})
		if err != nil {
			return err
		}

		weights[0] -= learningRate * reducer.Mean(0)[0]
		job.ReportLoss(residual*residual, steps)
	}
	return nil
}
