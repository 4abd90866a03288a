package gomlx_test

import (
	"context"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/gomlx/gomlx/backends"
	"github.com/gomlx/gomlx/backends/simplego"
	"github.com/gomlx/gomlx/pkg/core/graph"
	"github.com/gomlx/gomlx/pkg/core/shapes"
	"github.com/gomlx/gomlx/pkg/core/tensors"
	ml "github.com/gomlx/gomlx/pkg/ml/context"
	"github.com/gomlx/gomlx/pkg/ml/context/checkpoints"
	"github.com/gomlx/gomlx/pkg/ml/layers"
	"github.com/gomlx/gomlx/pkg/ml/train"
	"github.com/gomlx/gomlx/pkg/ml/train/losses"
	"github.com/gomlx/gomlx/pkg/ml/train/metrics"
	"github.com/gomlx/gomlx/pkg/ml/train/optimizers"
	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

const features, hidden, classes = 12, 16, 4

func mlp(c *ml.Context, _ any, inputs []*graph.Node) []*graph.Node {
	x := inputs[0]
	for i := range 2 {
		x = graph.Tanh(layers.Dense(c.Inf("hidden%d", i), x, true, hidden))
	}
	return []*graph.Node{layers.Dense(c.In("output"), x, true, classes)}
}

// preprocess returns a model that applies f before mlp.
func preprocess(f func(c *ml.Context, x *graph.Node) *graph.Node) train.ModelFn {
	return func(c *ml.Context, _ any, inputs []*graph.Node) []*graph.Node {
		return mlp(c, nil, []*graph.Node{f(c, inputs[0])})
	}
}

// load returns samples that depend only on their indices. The label is the largest of the first features.
func load(indices []int) (inputs, labels []*tensors.Tensor, err error) {
	var x [][]float32
	var y [][]int32
	for _, i := range indices {
		random, row := rand.New(rand.NewPCG(1, uint64(i))), make([]float32, features)
		for k := range row {
			row[k] = float32(random.NormFloat64())
		}
		x, y = append(x, row), append(y, []int32{int32(slices.Index(row, slices.Max(row[:classes])))})
	}
	return []*tensors.Tensor{tensors.FromValue(x)}, []*tensors.Tensor{tensors.FromValue(y)}, nil
}

// dataset yields the samples [next, end) in order. Without an end it is infinite.
type dataset struct{ batch, next, end int }

func (d *dataset) Name() string { return "test" }
func (d *dataset) Reset()       { d.next = 0 }

func (d *dataset) Yield() (spec any, inputs, labels []*tensors.Tensor, err error) {
	var indices []int
	for ; len(indices) < d.batch && (d.end == 0 || d.next < d.end); d.next++ {
		indices = append(indices, d.next)
	}
	if indices == nil {
		return nil, nil, nil, io.EOF
	}
	inputs, labels, err = load(indices)
	return nil, inputs, labels, err
}

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

func plainBackend() backends.Backend { return must(simplego.New("ops_sequential")) }

// newCluster returns a cluster that reduces in rank order, so that results match a serial loop.
func newCluster(t testing.TB) *allreducetest.Cluster {
	inRankOrder := allreducetest.Configure(func(c *allreduce.Config) { c.ReductionOrder = allreduce.RankOrder })
	return allreducetest.NewCluster(t, inRankOrder, allreducetest.InProcess(), allreducetest.Timeout(time.Minute))
}

// A rankFunc is the program of one rank.
type rankFunc = func(context.Context, allreduce.Config) error

// onBackend returns a rank that joins a job and calls f. The job compares the weights in every step.
func onBackend(t *testing.T, bucketBytes int, f func(*gomlx.Backend)) rankFunc {
	return func(ctx context.Context, group allreduce.Config) error {
		b, err := gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group, BucketBytes: bucketBytes, CheckEvery: 1})
		if err != nil {
			return err
		}
		defer func() { assert.NoError(t, b.Close()) }()

		f(b)
		return nil
	}
}

func onRanks(t *testing.T, ranks int, f func(*gomlx.Backend)) {
	newCluster(t).Run(ranks, onBackend(t, 500, f))
}

// options describes a program. The defaults are mlp and Adam.
type options struct {
	model      train.ModelFn
	optimizer  optimizers.Interface
	accumulate int
	checkpoint string
	sameSeed   bool // by default, only rank 0 starts with the weights of a program without Ringo
}

type program struct {
	*train.Loop
	checkpoint *gomlx.Checkpoint
	losses     []float64
}

// newProgram uses Ringo only if the backend is wrapped.
func newProgram(backend backends.Backend, o options) *program {
	p, c, seed := &program{}, ml.New(), 1
	if o.model == nil {
		o.model = mlp
	}
	if o.optimizer == nil {
		o.optimizer = optimizers.Adam().LearningRate(0.01).Done()
	}
	if b, ok := backend.(*gomlx.Backend); ok {
		if o.optimizer = gomlx.Optimizer(o.optimizer); !o.sameSeed {
			seed += b.Job().Rank()
		}
	}
	c.SetParam(ml.ParamInitialSeed, int64(seed))
	if o.checkpoint != "" {
		p.checkpoint = must(backend.(*gomlx.Backend).Checkpoint(checkpoints.Build(c).Dir(o.checkpoint), 2))
	}
	trainer := train.NewTrainer(backend, c, o.model, losses.SparseCategoricalCrossEntropyLogits, o.optimizer, nil,
		[]metrics.Interface{metrics.NewSparseCategoricalAccuracy("accuracy", "acc")})
	if o.accumulate > 0 {
		must(0, trainer.AccumulateGradients(o.accumulate))
	}
	p.Loop = train.NewLoop(trainer)
	p.OnStep("loss", 0, func(_ *train.Loop, results []*tensors.Tensor) error {
		p.losses = append(p.losses, shapes.ConvertTo[float64](results[0].Value()))
		return nil
	})
	return p
}

func (p *program) afterStep(f func()) {
	p.OnStep("test", 1, func(*train.Loop, []*tensors.Tensor) error { f(); return nil })
}

func (p *program) weights() (all []float32) {
	for v := range p.Trainer.Context().IterVariables() {
		if v.Trainable {
			all = append(all, tensors.MustCopyFlatData[float32](v.MustValue())...)
		}
	}
	return all
}

// reference trains without Ringo.
func reference(o options, batch, steps int) *program {
	p := newProgram(plainBackend(), o)
	must(p.RunSteps(&dataset{batch: batch}, steps))
	return p
}

// distributed is reference with Ringo.
func distributed(b *gomlx.Backend, o options, batch, steps int) (*program, error) {
	p := newProgram(b, o)
	_, err := p.RunSteps(b.Shard(p.Loop, &dataset{batch: batch}), steps)
	return p, err
}
