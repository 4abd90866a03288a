package gomlx_test

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/gomlx/gomlx/backends"
	"github.com/gomlx/gomlx/pkg/core/dtypes"
	"github.com/gomlx/gomlx/pkg/core/graph"
	"github.com/gomlx/gomlx/pkg/core/tensors"
	ml "github.com/gomlx/gomlx/pkg/ml/context"
	"github.com/gomlx/gomlx/pkg/ml/datasets"
	"github.com/gomlx/gomlx/pkg/ml/layers"
	"github.com/gomlx/gomlx/pkg/ml/layers/batchnorm"
	"github.com/gomlx/gomlx/pkg/ml/model/transformer"
	"github.com/gomlx/gomlx/pkg/ml/train"
	"github.com/gomlx/gomlx/pkg/ml/train/losses"
	"github.com/gomlx/gomlx/pkg/ml/train/optimizers"
	"github.com/gomlx/gomlx/pkg/ml/train/optimizers/cosineschedule"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

func TestSameBitsAsAccumulation(t *testing.T) {
	const shard, steps = 6, 20
	for _, ranks := range []int{2, 4} {
		want := reference(options{accumulate: ranks}, shard, ranks*steps).weights()
		for _, bucketBytes := range []int{1, 300, 1200, 0} {
			newCluster(t).Run(ranks, onBackend(t, bucketBytes, func(b *gomlx.Backend) {
				got := must(distributed(b, options{}, ranks*shard, steps)).weights()
				assert.True(t, slices.Equal(want, got), "%d ranks, buckets of %d bytes", ranks, bucketBytes)
			}))
		}
	}
}

func TestUnequalShards(t *testing.T) {
	for _, batch := range []int{3, 13} { // 3 leaves one of four ranks without samples
		want := reference(options{}, batch, 30).losses
		for ranks := 1; ranks <= 4; ranks++ {
			onRanks(t, ranks, func(b *gomlx.Backend) {
				assert.InDeltaSlice(t, want, must(distributed(b, options{}, batch, 30)).losses, 1e-5)
			})
		}
	}
}

func TestAccumulation(t *testing.T) {
	o := options{accumulate: 3}
	want := reference(o, 5, 30).weights()
	onRanks(t, 2, func(b *gomlx.Backend) {
		assert.InDeltaSlice(t, want, must(distributed(b, o, 5, 30)).weights(), 1e-5)
		assert.Equal(t, 10, b.Job().Step())
	})
}

func TestModels(t *testing.T) {
	for name, f := range map[string]func(*ml.Context, *graph.Node) *graph.Node{
		"float64": func(c *ml.Context, x *graph.Node) *graph.Node {
			return graph.ConvertDType(layers.Dense(c, x, true, features), dtypes.Float64)
		},
		"unused and equal gradients": func(c *ml.Context, x *graph.Node) *graph.Node {
			variable := func(name string) *graph.Node { return c.VariableWithValue(name, float32(1)).ValueGraph(x.Graph()) }
			variable("unused")
			return graph.Mul(x, graph.Add(variable("a"), variable("b")))
		},
		"transformer": func(c *ml.Context, x *graph.Node) *graph.Node {
			tokens := graph.ConvertDType(graph.Abs(x), dtypes.Int32)
			return graph.ReduceMean(transformer.New(8, 8, 1, 2, 4).WithMaxPosEmbed(features).ForTraining()(c.In("text"), tokens), 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			want := reference(options{model: preprocess(f), optimizer: sgd()}, 5, 5).losses
			onRanks(t, 2, func(b *gomlx.Backend) {
				assert.InDeltaSlice(t, want, must(distributed(b, options{model: preprocess(f), optimizer: sgd()}, 5, 5)).losses, 1e-5)
			})
		})
	}
}

func sgd() optimizers.Interface {
	return optimizers.StochasticGradientDescent().WithDecay(false).WithLearningRate(0.1).Done()
}

func TestDropoutAndBatchNormAreLocal(t *testing.T) {
	o := options{sameSeed: true, model: preprocess(func(c *ml.Context, x *graph.Node) *graph.Node {
		return layers.DropoutStatic(c, batchnorm.New(c, x, -1).UseBackendInference(false).Done(), 0.5)
	})}
	var random [2]any
	onRanks(t, 2, func(b *gomlx.Backend) {
		c := must(distributed(b, o, 8, 3)).Trainer.Context()
		random[b.Job().Rank()] = c.GetVariableByScopeAndName(ml.RootScope, ml.RNGStateVariableName).MustValue().Value()
	})
	assert.NotEqual(t, random[0], random[1])
}

func TestTrainStep(t *testing.T) {
	want := reference(options{}, 5, 10).weights()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p, d := newProgram(b, options{}), &dataset{batch: 5}
		for p.Trainer.GlobalStep() < 10 {
			_, x, y, _ := d.Yield()
			must(b.TrainStep(p.Trainer, nil, x, y))
		}
		x, y, _ := load(make([]int, 2+b.Job().Rank())) // a shape that has been compiled
		_, err := p.Trainer.TrainStep(nil, x, y)
		assert.ErrorContains(t, err, "Backend.TrainStep")
		assert.InDeltaSlice(t, want, p.weights(), 1e-5, "an error must keep the variables")
	})
}

func TestStopOnTwoRanksAndResumeOnThree(t *testing.T) {
	run := func(b *gomlx.Backend, p *program) error {
		_, err := p.RunToGlobalStep(b.Sample(p.Loop, must(ddp.NewSampler(50, 8, 1)), load), 30)
		return err
	}
	var want *program
	onRanks(t, 1, func(b *gomlx.Backend) {
		want = newProgram(b, options{})
		require.NoError(t, run(b, want))
	})
	dir := t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{checkpoint: dir})
		p.afterStep(func() {
			if b.Job().Step() == 10 && b.Job().Rank() == 1 {
				b.Job().Stop()
			}
		})
		require.ErrorIs(t, run(b, p), ddp.ErrStopped)
		require.NoError(t, b.OnRankZero(p.checkpoint.OnStepFn)(p.Loop, nil))
	})
	for _, dirs := range [][]string{{dir, dir, dir}, {"", dir, ""}} {
		onRanks(t, 3, func(b *gomlx.Backend) {
			p := newProgram(b, options{checkpoint: dirs[b.Job().Rank()]})
			require.NoError(t, run(b, p))
			require.Len(t, p.losses, 20)
			assert.InDeltaSlice(t, want.losses[10:], p.losses, 1e-5)
		})
	}
}

// The learning rate is zero, so the loss identifies the batch.
func TestJoiningRankFindsDataPosition(t *testing.T) {
	frozen := func() options {
		return options{optimizer: optimizers.StochasticGradientDescent().WithLearningRate(1e-30).Done()}
	}
	const batch, batchesPerEpoch = 4, 23
	want, cluster := reference(frozen(), batch, batchesPerEpoch).losses, newCluster(t)
	member := func(afterOneEpoch func(*ddp.Job)) rankFunc {
		return onBackend(t, 0, func(b *gomlx.Backend) {
			p := newProgram(b, frozen())
			p.afterStep(func() {
				assert.Equal(t, b.Job().Step()-1, p.LoopStep)
				assert.Equal(t, p.LoopStep/batchesPerEpoch, p.Epoch)
				assert.InDelta(t, want[p.LoopStep%batchesPerEpoch], p.losses[len(p.losses)-1], 1e-5)
				if len(p.losses) == batchesPerEpoch+2 {
					afterOneEpoch(b.Job())
				}
			})
			_, err := p.RunEpochs(b.Shard(p.Loop, &dataset{batch: batch, end: batch * batchesPerEpoch}), 1e6)
			assert.ErrorIs(t, err, ddp.ErrStopped)
		})
	}
	cluster.Run(1, member(func(*ddp.Job) { cluster.Start(1, 2, member((*ddp.Job).Stop)) }))
}

func TestRankRunsOutOfData(t *testing.T) {
	want := reference(options{}, 4, 10).losses
	onRanks(t, 2, func(b *gomlx.Backend) {
		p, steps := newProgram(b, options{}), 3+7*b.Job().Rank()
		must(p.RunEpochs(b.Shard(p.Loop, &dataset{batch: 4, end: 4 * steps}), 1))
		require.Len(t, p.losses, steps)
		assert.InDeltaSlice(t, want[:steps], p.losses, 1e-5)
	})
}

func TestShuffledDatasetWarns(t *testing.T) {
	for _, shuffle := range []bool{false, true} {
		var output bytes.Buffer
		logger := slog.New(slog.NewTextHandler(&output, nil))
		newCluster(t).Run(2, func(ctx context.Context, group allreduce.Config) error {
			group.Logger = logger
			return onBackend(t, 0, func(b *gomlx.Backend) {
				d := must(datasets.InMemory(b, &dataset{batch: 10, end: 50}, true)).BatchSize(16, false)
				if shuffle {
					d.Shuffle()
				}
				p := newProgram(b, options{})
				must(p.RunEpochs(b.Shard(p.Loop, d), 2))
			})(ctx, group)
		})
		assert.Equal(t, shuffle, strings.Contains(output.String(), "different batches"))
	}
}

func TestEval(t *testing.T) {
	onRanks(t, 3, func(b *gomlx.Backend) {
		p := must(distributed(b, options{}, 6, 3))
		for _, samples := range []int{7, 33} { // 7 leaves a rank without a batch
			d := &dataset{batch: 5, end: samples}
			got := must(b.Eval(p.Trainer, d))
			for i, want := range must(p.Trainer.Eval(d)) {
				assert.InDelta(t, want.Value(), got[i], 1e-6)
			}
		}
		_, err := b.Eval(p.Trainer, &dataset{batch: 5, end: 9 + b.Job().Rank()})
		assert.ErrorContains(t, err, "differs between the ranks")
	})
}

func TestMismatchedModels(t *testing.T) {
	onRanks(t, 2, func(b *gomlx.Backend) {
		_, err := distributed(b, options{model: preprocess(func(c *ml.Context, x *graph.Node) *graph.Node {
			return layers.Dense(c, x, false, 5+b.Job().Rank())
		})}, 4, 1)
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
		assert.ErrorContains(t, err, `rank 1 has tensor "/dense/weights" Float32[12 6]`)
	})
}

func TestUnsupportedOperation(t *testing.T) {
	onRanks(t, 2, func(b *gomlx.Backend) {
		sorted := preprocess(func(_ *ml.Context, x *graph.Node) *graph.Node { return graph.StopGradient(graph.Sort(x, 1, true)) })
		p, err := distributed(b, options{model: sorted}, 4, 1)
		assert.ErrorIs(t, err, allreduce.ErrNotSupported)
		assert.ErrorContains(t, err, "contains Sort")
		must(p.Trainer.Eval(&dataset{batch: 2, end: 2}))
	})
}

func TestIncompleteConversion(t *testing.T) {
	onRanks(t, 1, func(b *gomlx.Backend) {
		run := func(backend backends.Backend, optimizer optimizers.Interface) error {
			loop := train.NewLoop(train.NewTrainer(backend, ml.New(), mlp, losses.SparseCategoricalCrossEntropyLogits, optimizer, nil, nil))
			_, err := loop.RunSteps(b.Shard(loop, &dataset{batch: 2}), 1)
			return err
		}
		assert.ErrorContains(t, run(b, sgd()), "optimizer is not wrapped")
		assert.ErrorContains(t, run(plainBackend(), gomlx.Optimizer(sgd())), "another backend")
		assert.ErrorContains(t, run(b, gomlx.Optimizer(struct{ optimizers.Interface }{sgd()})), "OptimizeWithGradients")
		_, err := newProgram(b, options{}).RunSteps(&dataset{batch: 2}, 1)
		assert.ErrorContains(t, err, "use Backend.Shard")
	})
}

func TestLostSamples(t *testing.T) {
	onRanks(t, 3, func(b *gomlx.Backend) {
		p, fails := newProgram(b, options{}), b.Job().Rank() == 0
		d := b.Sample(p.Loop, must(ddp.NewSampler(60, 6, 1)), func(indices []int) (_, _ []*tensors.Tensor, _ error) {
			if fails && p.LoopStep == 2 {
				return nil, nil, io.ErrUnexpectedEOF
			}
			return load(indices)
		})
		if _, err := p.RunSteps(d, 5); !fails {
			assert.NoError(t, err)
			assert.Equal(t, 2, b.LostSamples())
		}
	})
}

// RunEpochs derives its last step, and thus the learning rate, from the number of batches in an epoch.
func TestJoiningRankKeepsLearningRateSchedule(t *testing.T) {
	const batchesPerEpoch, epochs = 23, 100_000
	o, cluster := options{model: preprocess(func(c *ml.Context, x *graph.Node) *graph.Node {
		cosineschedule.New(c, x.Graph(), dtypes.Float32).LearningRate(0.01).NumCycles(epochs).Done()
		return x
	})}, newCluster(t)
	member := func(steps int, then func(*ddp.Job)) rankFunc {
		return onBackend(t, 0, func(b *gomlx.Backend) {
			p := newProgram(b, o)
			p.afterStep(func() {
				if len(p.losses) == steps {
					then(b.Job())
				}
			})
			_, err := p.RunEpochs(b.Shard(p.Loop, &dataset{batch: 2, end: 2 * batchesPerEpoch}), epochs)
			assert.ErrorIs(t, err, ddp.ErrStopped)
			assert.Equal(t, batchesPerEpoch*epochs, p.EndStep)
		})
	}
	cluster.Run(1, member(2, func(*ddp.Job) { cluster.Start(1, 2, member(batchesPerEpoch+2, (*ddp.Job).Stop)) }))
}

func TestEvalUsesOneModel(t *testing.T) {
	o := options{model: preprocess(func(c *ml.Context, x *graph.Node) *graph.Node {
		return batchnorm.New(c, x, -1).UseBackendInference(false).Done()
	})}
	onRanks(t, 2, func(b *gomlx.Backend) {
		d := &dataset{batch: 5, end: 20}
		_, err := b.Eval(newProgram(b, o).Trainer, d)
		assert.ErrorContains(t, err, "different weights")
		_, err = b.Eval(newProgram(b, options{sameSeed: true}).Trainer, d)
		assert.NoError(t, err)

		p := must(distributed(b, o, 6, 3))
		want := must(p.Trainer.Eval(d))[0].Value()
		if got := must(b.Eval(p.Trainer, d))[0]; b.Job().Rank() == 0 {
			assert.InDelta(t, want, got, 1e-6)
		}
	})
}

func TestBatchWithoutStep(t *testing.T) {
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{})
		_, err := p.Trainer.Eval(b.Shard(p.Loop, &dataset{batch: 4, end: 12}))
		assert.ErrorContains(t, err, "did not reach the optimizer")
	})
	onRanks(t, 2, func(b *gomlx.Backend) {
		c := must(distributed(b, options{}, 4, 1)).Trainer.Context()
		loop := train.NewLoop(train.NewTrainer(b, c, mlp, losses.SparseCategoricalCrossEntropyLogits, sgd(), nil, nil))
		_, err := loop.RunSteps(b.Shard(loop, &dataset{batch: 4}), 3)
		assert.ErrorContains(t, err, "did not reach the optimizer")
	})
}

func TestRetryAfterLoadError(t *testing.T) {
	var weights [2][]float32
	for failures := range weights {
		onRanks(t, 2, func(b *gomlx.Backend) {
			p, remaining := newProgram(b, options{}), failures*b.Job().Rank()
			d := b.Sample(p.Loop, must(ddp.NewSampler(60, 6, 1)), func(indices []int) (_, _ []*tensors.Tensor, _ error) {
				assert.Len(t, indices, 3, "a model need not support other batch sizes")
				if p.LoopStep == 2 && remaining > 0 {
					remaining--
					return nil, nil, io.ErrUnexpectedEOF
				}
				return load(indices)
			})
			if _, err := p.RunToGlobalStep(d, 4); err != nil {
				must(p.RunToGlobalStep(d, 4))
			}
			if b.Job().Rank() == 0 {
				weights[failures] = p.weights()
			}
		})
	}
	assert.True(t, slices.Equal(weights[0], weights[1]))
}

// One process would stay within GoMLX's limit on shapes, but each number of ranks has its own.
func TestShapesOfSeveralJobSizes(t *testing.T) {
	const lengths = graph.DefaultExecMaxCacheSize/2 + 1
	model := func(c *ml.Context, _ any, inputs []*graph.Node) []*graph.Node {
		return []*graph.Node{layers.Dense(c, graph.ReduceAndKeep(inputs[0], graph.ReduceSum, 1), false, classes)}
	}
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{model: model, optimizer: sgd()})
		for step := range lengths * (1 + b.Job().Rank()) {
			x, y, _ := load([]int{0, 1})
			x[0] = tensors.FromScalarAndDimensions(float32(1), 2, 1+step%lengths)
			require.NotPanics(t, func() { must(b.TrainStep(p.Trainer, nil, x, y)) })
		}
	})
}

func TestEvalOfEndlessDatasetHonorsContext(t *testing.T) {
	newCluster(t).Run(1, func(ctx context.Context, group allreduce.Config) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		b := must(gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group}))
		defer b.Close()
		p := newProgram(b, options{model: preprocess(func(_ *ml.Context, x *graph.Node) *graph.Node { cancel(); return x })})
		_, err := b.Eval(p.Trainer, &dataset{batch: 2})
		assert.ErrorIs(t, err, context.Canceled)
		return nil
	})
}

func TestSecondTrainer(t *testing.T) {
	fineTune := func(backend backends.Backend, p *program, o optimizers.Interface) *train.Loop {
		c := p.Trainer.Context().Reuse()
		return train.NewLoop(train.NewTrainer(backend, c, mlp, losses.SparseCategoricalCrossEntropyLogits, o, nil, nil))
	}
	plain := plainBackend()
	alone := newProgram(plain, options{})
	must(alone.RunSteps(&dataset{batch: 4}, 2))
	must(fineTune(plain, alone, sgd()).RunSteps(&dataset{batch: 4}, 3))
	want := alone.weights()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := must(distributed(b, options{}, 4, 2))
		loop := fineTune(b, p, gomlx.Optimizer(sgd()))
		must(loop.RunSteps(b.Shard(loop, &dataset{batch: 4}), 3))
		assert.InDeltaSlice(t, want, p.weights(), 1e-5)
	})
}
