// Command charlm trains a character-level language model on Newton's Opticks, which ships with Go.
// Run it with "make train", or on any number of ranks:
//
//	ringo run -np 2 --restarts 1 -- bin/charlm -kill
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"syscall"

	"github.com/gomlx/gomlx/backends/simplego"
	"github.com/gomlx/gomlx/pkg/core/tensors"
	ml "github.com/gomlx/gomlx/pkg/ml/context"
	"github.com/gomlx/gomlx/pkg/ml/context/checkpoints"
	"github.com/gomlx/gomlx/pkg/ml/train"
	"github.com/gomlx/gomlx/pkg/ml/train/losses"
	"github.com/gomlx/gomlx/pkg/ml/train/optimizers"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

var (
	steps         = flag.Int("steps", 500, "train until this step")
	batchSize     = flag.Int("batch", 1024, "samples per step, over all ranks")
	textFile      = flag.String("text", "", "ASCII text `file` to train on (default: Opticks, from GOROOT)")
	plotFile      = flag.String("plot", "loss.svg", "SVG `file` for the loss plot")
	checkpointDir = flag.String("checkpoint", "", "`directory` to resume from, and to save to at the end or on SIGUSR1")
	kill          = flag.Bool("kill", false, "kill the last rank a third of the way through, for the launcher to replace")
)

func main() {
	flag.Parse()
	log.SetFlags(0)
	if err := run(); err != nil && !errors.Is(err, ddp.ErrLeft) {
		log.Fatal(err)
	}
}

func run() error {
	training, heldOut, err := readText(*textFile)
	if err != nil {
		return err
	}
	sampler, err := ddp.NewSampler(training.samples(), *batchSize, 1)
	if err != nil {
		return err
	}
	variables := ml.New().Checked(false)
	variables.SetParam(ml.ParamInitialSeed, int64(1))
	useFastMatMulGradient()

	// Without ops_sequential, GoMLX's Go backend deadlocks on a single CPU.
	backend, err := gomlx.Wrap(simplego.New("ops_sequential,packgemm"))
	if err != nil {
		return err
	}
	defer backend.Close()
	var checkpoint *gomlx.Checkpoint
	if *checkpointDir != "" {
		if checkpoint, err = backend.Checkpoint(checkpoints.Build(variables).Dir(*checkpointDir), 1); err != nil {
			return err
		}
	}
	job := backend.Job()
	optimizer := gomlx.Optimizer(optimizers.Adam().LearningRate(0.006).Done())
	trainer := train.NewTrainer(backend, variables, model, losses.SparseCategoricalCrossEntropyLogits, optimizer, nil, nil)
	loop := train.NewLoop(trainer)
	report := &progress{job: job}
	loop.OnStep("progress", 0, report.onStep)
	if *kill && !job.Joining() && job.Rank() == job.Size()-1 {
		loop.OnStep("kill", 0, killSelf)
	}

	_, err = loop.RunToGlobalStep(backend.Sample(loop, sampler, training.load), *steps)
	if err != nil && !errors.Is(err, ddp.ErrStopped) {
		return err
	}
	if err := checkpoint.Save(); err != nil {
		return err
	}
	if err != nil {
		fmt.Println("stopped at step", job.Step())
		return nil
	}
	return summarize(backend, trainer, report, training, heldOut)
}

func killSelf(loop *train.Loop, _ []*tensors.Tensor) error {
	if loop.LoopStep-loop.StartStep < (loop.EndStep-loop.StartStep)/3 {
		return nil
	}
	return syscall.Kill(os.Getpid(), syscall.SIGKILL)
}

// summarize evaluates the model on all ranks and prints the results on rank 0.
func summarize(backend *gomlx.Backend, trainer *train.Trainer, report *progress, training, heldOut text) error {
	results, err := backend.Eval(trainer, &sequential{text: heldOut})
	if err != nil || backend.Job().Rank() != 0 {
		return err
	}
	fmt.Printf("held-out loss: %.3f nats per byte (trigram model: %.3f)\n", results[0], trigramLoss(training, heldOut))
	fmt.Printf("throughput: %.0f samples/s, %d samples lost\n", report.throughput(), backend.LostSamples())
	generated, err := generate(backend, trainer.Context(), "The Rays of Light ", 300)
	if err != nil {
		return err
	}
	fmt.Printf("\n%s\n\n", generated)
	return report.plot(*plotFile)
}
