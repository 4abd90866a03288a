// Command charlm trains a character-level language model on Newton's Opticks, which ships with Go.
// Run it with "make train", or on any number of ranks:
//
//	ringo run -np 2 --restarts 1 -- bin/charlm -kill
//
// If GoMLX finds a GPU and XLA's plug-in for CUDA, each rank trains on a GPU. Otherwise it uses the backend
// "go:ops_sequential", which needs no download and one CPU per rank. GOMLX_BACKEND selects another backend.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/gomlx/compute"
	_ "github.com/gomlx/compute/gobackend"
	"github.com/gomlx/go-xla/compute/xla"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

var (
	steps         = flag.Int("steps", 500, "train until this step")
	batchSize     = flag.Int("batch", 1024, "samples per step, over all ranks")
	printSteps    = flag.Int("print", 50, "steps between lines of progress, or 0 for none")
	textFile      = flag.String("text", "", "ASCII text `file` to train on (default: Opticks, from GOROOT)")
	plotFile      = flag.String("plot", "loss.svg", "SVG `file` for the loss plot")
	checkpointDir = flag.String("checkpoint", "", "`directory` to resume from, and to save to")
	quantized     = flag.Bool("quantized", false, "send gradients between hosts as one byte per element")
	seed          = flag.Uint64("seed", 1, "seed of the initial weights and of the order of the samples")
	kill          = flag.Bool("kill", false, "kill the last rank a third of the way through, for the launcher to replace")
)

func main() {
	flag.Parse()
	log.SetFlags(0)

	ddp.Exit(run())
}

func run() (err error) {
	const checkpointSteps = 100

	training, heldOut, err := readText(*textFile)
	if err != nil {
		return err
	}
	sampler, err := ddp.NewSampler(training.samples(), *batchSize, *seed)
	if err != nil {
		return err
	}
	store := model.NewStore()
	store.SetParam(model.ParamInitialSeed, int64(*seed))

	if os.Getenv(compute.ConfigEnvVar) == "" && !slices.Contains(xla.GetAvailablePlugins(), "cuda") {
		compute.DefaultConfig = "go:ops_sequential"
	}
	local, err := gomlx.OpenLocal()
	if err != nil {
		return err
	}
	backend, err := gomlx.Join(context.Background(), local, ddp.Config{Quantized: *quantized})
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, backend.Close()) }()

	var saved *checkpoint.Handler
	if *checkpointDir != "" {
		if saved, err = checkpoint.Build(store).Dir(*checkpointDir).Keep(2).Done(); err != nil {
			return err
		}
	}

	job := backend.Job()
	report := &progress{job: job}
	if err := backend.Resume(saved, store, &report.losses); err != nil {
		return err
	}

	adam := optimizer.Adam().LearningRate(0.006).Done()
	trainer := train.NewTrainer(backend, store, network, loss.SparseCategoricalCrossEntropyLogits, adam, nil, nil)
	loop := train.NewLoop(trainer)

	fmt.Printf("rank %d computes with %s on %s\n", job.Rank(), backend.Name(), backend.DeviceDescription(0))

	loop.OnStep("progress", 0, report.onStep)
	train.EveryNSteps(loop, checkpointSteps, "checkpoint", 0, backend.SaveOnStepFn(saved))
	if *kill && job.JoinedAt() == 0 {
		hook := slowUntilReplaced(job)
		if job.Rank() == job.Size()-1 {
			hook = killSelf
		}
		loop.OnStep("kill", 0, hook)
	}

	if _, err := loop.RunToGlobalStep(backend.Sample(loop, sampler, training.load), *steps); err != nil {
		return err
	}
	if err := backend.Save(saved); err != nil {
		return err
	}
	return summarize(backend, trainer, report, training, heldOut)
}

func killSelf(loop *train.Loop, _ []*tensors.Tensor) error {
	if loop.LoopStep-loop.StartStep < (loop.EndStep-loop.StartStep)/3 {
		return nil
	}
	return syscall.Kill(os.Getpid(), syscall.SIGKILL)
}

// slowUntilReplaced returns a hook that pauses while a rank is missing, for less than a minute in total. This
// model is so small that the job could otherwise end before the replacement has started.
func slowUntilReplaced(job *ddp.Job) train.OnStepFn {
	const maxPauses = 20
	size := job.Size()
	pauses := 0
	return func(*train.Loop, []*tensors.Tensor) error {
		if job.Size() < size && pauses < maxPauses {
			pauses++
			time.Sleep(time.Duration(pauses) * 250 * time.Millisecond)
		}
		return nil
	}
}

// summarize evaluates the model on all ranks and prints the results on the leader.
func summarize(backend *gomlx.Backend, trainer *train.Trainer, report *progress, training, heldOut text) error {
	results, err := trainer.Eval(backend.ShardEval(trainer, sequential{heldOut}))
	if err != nil {
		return err
	}

	return backend.Job().Save(context.Background(), ddp.Tensors{}, func() error {
		return printResults(backend, trainer, report, tensors.ToScalar[float32](results[0]), trigramLoss(training, heldOut))
	})
}

func printResults(backend *gomlx.Backend, trainer *train.Trainer, report *progress, heldOutLoss float32, baseline float64) error {
	fmt.Printf("held-out loss: %.3f nats per byte (trigram model: %.3f)\n", heldOutLoss, baseline)
	fmt.Printf("throughput: %.0f samples/s\n", report.throughput())

	generated, err := generate(backend, trainer.Store(), "The Rays of Light ", 300)
	if err != nil {
		return err
	}
	fmt.Printf("\n%s\n\n", generated)
	return report.plot(*plotFile)
}
