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
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/ringo-ccl/ringo/ddp"
)

func main() {
	dir := flag.String("dir", ".", "directory of the checkpoint")
	duration := flag.Duration("duration", 10*time.Second, "total time of all steps")
	step := flag.Duration("step", 250*time.Millisecond, "time per step, including communication")
	flag.Parse()
	if *step <= 0 {
		log.Fatal("-step must be positive")
	}

	checkpoint := filepath.Join(*dir, "checkpoint")
	steps := int(*duration / *step)
	ddp.Exit(run(context.Background(), checkpoint, steps, *step))
}

func run(ctx context.Context, checkpoint string, steps int, stepTime time.Duration) error {
	job, err := ddp.Join(ctx, ddp.Config{})
	if err != nil {
		return err
	}
	defer job.Close()

	weights := []float64{0}
	if err := load(checkpoint, job, weights); err != nil {
		return err
	}

	state := ddp.Tensors{ddp.NewTensor("weights", weights)}
	err = train(ctx, job, state, weights, steps, stepTime)

	// Preemption is not a failure: all ranks have stopped at the same step, with the same weights.
	if err != nil && !errors.Is(err, ddp.ErrStopped) {
		return err
	}
	if err := job.Save(ctx, state, func() error { return save(checkpoint, job, weights) }); err != nil {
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

// load restores the step and the weights if there is a checkpoint.
func load(file string, job *ddp.Job, weights []float64) error {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	var step int
	if _, err := fmt.Sscan(string(text), &step, &weights[0]); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	return job.SetStep(step)
}

// save replaces the checkpoint atomically.
func save(file string, job *ddp.Job, weights []float64) error {
	if err := os.WriteFile(file+".new", fmt.Appendln(nil, job.Step(), weights[0]), 0o666); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}
