package gomlx_test

// These benchmarks produce the figures in docs/results/training.md. Run them with "make study NAME=xla".

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/layers"
	"github.com/gomlx/gomlx/ml/layers/activation"
	"github.com/gomlx/gomlx/ml/layers/attention"
	"github.com/gomlx/gomlx/ml/layers/norm"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// A workload is a model with its input. testdata/pytorch_scaling.py also has mlp and cnn.
type workload struct {
	shape   []int // of the whole batch
	network func(*model.Scope, *graph.Node) *graph.Node
}

const workloadClasses = 10

func perceptron(widths ...int) func(*model.Scope, *graph.Node) *graph.Node {
	return func(scope *model.Scope, x *graph.Node) *graph.Node {
		for i, width := range widths {
			x = activation.Relu(dense(scope, fmt.Sprint("hidden", i), x, width))
		}
		return dense(scope, "output", x, workloadClasses)
	}
}

func convolutional(scope *model.Scope, x *graph.Node) *graph.Node {
	for i, channels := range []int{32, 64} {
		x = layers.Convolution(scope.In("convolution%d", i), x).Channels(channels).KernelSize(3).PadSame().Done()
		x = graph.MaxPool(activation.Relu(x)).Window(2).Done()
	}
	return perceptron(128)(scope, graph.Reshape(x, x.Shape().Dim(0), -1))
}

// encoder is a transformer with two blocks and four heads.
func encoder(scope *model.Scope, x *graph.Node) *graph.Node {
	width := x.Shape().Dim(-1)
	for i := range 2 {
		block := scope.In("block%d", i)
		y := norm.LayerNorm(block.In("first"), x, -1).Done()
		x = graph.Add(x, attention.SelfAttention(block, y, 4, width/4).WithCausalMask(true).Done())

		y = norm.LayerNorm(block.In("second"), x, -1).Done()
		y = activation.Gelu(dense(block, "up", y, 4*width))
		x = graph.Add(x, dense(block, "down", y, width))
	}
	return dense(scope, "output", graph.ReduceMean(x, 1), workloadClasses)
}

var workloads = map[string]workload{
	"tiny": {[]int{32, 64}, perceptron(64)},            // 5,000 weights
	"mlp":  {[]int{1024, 512}, perceptron(1024, 1024)}, // 1.6 million
	"cnn":  {[]int{128, 28, 28, 1}, convolutional},     // 420,000

	"transformer": {[]int{8, 128, 128}, encoder}, // 400,000
}

// noise is an endless dataset of random samples, which it copies from memory as a data loader would.
type noise struct {
	shape  []int
	inputs []float32
	labels []int32
}

func newNoise(shape []int) noise {
	d := noise{shape: shape, inputs: make([]float32, tensors.FromScalarAndDimensions(float32(0), shape...).Size())}
	random := rand.New(rand.NewPCG(1, 2))
	for i := range d.inputs {
		d.inputs[i] = float32(random.NormFloat64())
	}
	for range shape[0] {
		d.labels = append(d.labels, random.Int32N(workloadClasses))
	}
	return d
}

func (d noise) Name() string { return "noise" }

func (d noise) Iter() iter.Seq2[train.Batch, error] {
	return func(yield func(train.Batch, error) bool) {
		for {
			inputs := tensors.FromFlatDataAndDimensions(d.inputs, d.shape...)
			labels := tensors.FromFlatDataAndDimensions(d.labels, d.shape[0], 1)
			if !yield(train.Batch{Inputs: list(inputs), Labels: list(labels)}, nil) {
				return
			}
		}
	}
}

// newTimer compiles a workload and returns a function that measures the mean time of some steps.
func newTimer(backend compute.Backend, w workload) func(steps int) time.Duration {
	trainer := train.NewTrainer(backend, newStore(backend), w.network, loss.SparseCategoricalCrossEntropyLogits, momentum(), nil, nil)
	p := &program{Loop: train.NewLoop(trainer)}
	p.ringo, _ = backend.(*gomlx.Backend)
	data := newNoise(w.shape)

	measure := func(steps int) time.Duration {
		start := time.Now()
		must(p.RunSteps(p.shard(data), steps))
		return time.Since(start) / time.Duration(steps)
	}
	measure(5)
	return measure
}

// summary formats the median and the quartiles.
func summary(values []float64) string {
	slices.Sort(values)
	n := len(values) - 1
	return fmt.Sprintf("%.3g [%.3g, %.3g]", values[n/2], values[n/4], values[n-n/4])
}

// BenchmarkOverhead compares a step on one rank with a step of GoMLX alone, in alternating rounds.
func BenchmarkOverhead(b *testing.B) {
	for name, w := range workloads {
		b.Run(name, func(b *testing.B) {
			wrapped := must(gomlx.Join(b.Context(), plainBackend(), ddp.Config{}))
			defer wrapped.Close()
			without := newTimer(plainBackend(), w)
			with := newTimer(wrapped, w)

			steps := max(int(300*time.Millisecond/without(5)), 3)
			var times, ratios []float64
			for b.Loop() {
				before := without(steps)
				times = append(times, before.Seconds()*1000)
				ratios = append(ratios, float64(with(steps))/float64(before))
			}
			b.ReportMetric(0, "ns/op")
			b.Logf("%s ms per step without the adapter, and %s times as long with it", summary(times), summary(ratios))
		})
	}
}

const (
	scalingJob   = "gomlx-scaling"
	scalingSteps = 40
)

// runScalingWorker prints the milliseconds per step. A single process does not use Ringo.
func runScalingWorker(name string) {
	backend := plainBackend()
	if os.Getenv("RINGO_WORLD_SIZE") != "1" {
		wrapped := must(gomlx.Join(context.Background(), backend, ddp.Config{}))
		defer wrapped.Close()
		backend = wrapped
	}
	fmt.Println(newTimer(backend, workloads[name])(scalingSteps).Seconds() * 1000)
}

// stepTime runs a worker on each of the first CPUs, and returns the time that rank 0 prints.
func stepTime(b *testing.B, ranks int, command ...string) (milliseconds float64) {
	store := b.TempDir()
	outputs := make([][]byte, ranks)

	var workers sync.WaitGroup
	for rank := range ranks {
		workers.Go(func() {
			var stderr strings.Builder
			cmd := exec.CommandContext(b.Context(), "taskset", append([]string{"-c", fmt.Sprint(rank)}, command...)...)
			cmd.Stderr = &stderr
			cmd.Env = append(os.Environ(), "RINGO_JOB="+scalingJob, "RINGO_STORE=file://"+store,
				fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", ranks))

			var err error
			outputs[rank], err = cmd.Output()
			assert.NoError(b, err, stderr.String())
		})
	}
	workers.Wait()

	lines := strings.Split(strings.TrimSpace(string(outputs[0])), "\n")
	_, err := fmt.Sscan(lines[len(lines)-1], &milliseconds)
	require.NoError(b, err)
	return milliseconds
}

// BenchmarkScaling compares two processes with one, each bound to its own CPU, at the same total batch
// size. It alternates between Ringo and PyTorch's DistributedDataParallel.
func BenchmarkScaling(b *testing.B) {
	python := filepath.Join(filepath.Dir(must(exec.LookPath("torchrun"))), "python")
	for _, name := range []string{"mlp", "cnn"} {
		b.Run(name, func(b *testing.B) {
			sides := []struct {
				name               string
				command            []string
				one, two, speedups []float64
			}{
				{name: "GoMLX and Ringo", command: []string{os.Args[0], name}},
				{name: "PyTorch and DDP", command: []string{python, "testdata/pytorch_scaling.py", name, fmt.Sprint(scalingSteps)}},
			}

			for b.Loop() {
				for i := range sides {
					side := &sides[i]
					one := stepTime(b, 1, side.command...)
					two := stepTime(b, 2, side.command...)
					side.one = append(side.one, one)
					side.two = append(side.two, two)
					side.speedups = append(side.speedups, one/two)
				}
			}

			b.ReportMetric(0, "ns/op")
			for _, side := range sides {
				b.Logf("%s: %s ms on one CPU, %s ms on two, speedup %s", side.name, summary(side.one), summary(side.two), summary(side.speedups))
			}
		})
	}
}
