package gomlx

import (
	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/train"
)

// reportLoopStep passes a loop's loss and length to the job's scheduler.
func (b *Backend) reportLoopStep(loop *train.Loop, results []*tensors.Tensor) {
	// During the program's first run, assume that training ends with that run. Once there is a second call, the
	// total number of steps is unknown, which 0 stands for.
	steps := 0
	if b.calls.count == 1 && loop.EndStep >= 0 {
		batchesLeft := loop.EndStep - loop.LoopStep - 1
		batchesPerStep := max(loop.Trainer.NumAccumulatingSteps(), 1)
		stepsLeft := (batchesLeft + batchesPerStep - 1) / batchesPerStep // including one that is under way
		steps = b.job.Step() + stepsLeft
	}

	b.reportLoss(results, steps)
}

// reportLoss passes the batch's loss, which is the first of a step's results, to [ddp.Job.ReportLoss]. Reading
// the loss waits for the device, so reportLoss does nothing unless the job has a scheduler.
func (b *Backend) reportLoss(results []*tensors.Tensor, steps int) {
	if b.control.Scheduled() {
		b.job.ReportLoss(shapes.ConvertTo[float64](results[0].Value()), steps)
	}
}
