package gomlx_test

import (
	"context"
	"encoding/gob"
	"errors"
	"math/rand"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/layers"
	"github.com/gomlx/gomlx/ml/layers/norm"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/optimizer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
)

func TestAnyNumberOfRanks(t *testing.T) {
	for _, batch := range []int{3, 13} { // 3 leaves one of four ranks without samples
		want := reference(options{}, batch, 30)
		for ranks := 1; ranks <= 4; ranks++ {
			onRanks(t, ranks, func(b *gomlx.Backend) {
				assertSame(t, want, must(runSteps(b, options{}, batch, 30)), tolerance)
			})
		}
	}
}

// The last micro-batch of each epoch is short, and some updates span two epochs.
func TestAccumulationOfUnequalBatches(t *testing.T) {
	run := func(backend compute.Backend) *program {
		p := newProgram(backend, options{accumulate: 3})
		must(p.RunEpochs(p.shard(samples{batch: 5, end: 17}), 6))
		return p
	}

	want := run(plainBackend())
	onRanks(t, 3, func(b *gomlx.Backend) {
		assertSame(t, want, run(b), tolerance)
		assert.Equal(t, 8, b.Job().Step())
	})
}

func TestTrainStep(t *testing.T) {
	want := reference(options{}, 5, 10)
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{})
		for step := range 10 {
			require.NoError(t, p.trainStep(span(5*step, 5)))
		}

		_, err := p.Trainer.TrainStep(must(load(span(0, 5))))
		assert.ErrorContains(t, err, "Backend.TrainStep")
		assertSame(t, want, p, tolerance) // an error must keep the variables
	})
}

// Scalars and tensors without a batch axis go to all ranks, and a row may have several elements.
func TestOtherInputs(t *testing.T) {
	o := options{
		load: func(indices []int) (train.Batch, error) {
			data := must(load(indices))
			neighbors := must(load(span(indices[0], 2*len(indices)))).Inputs[0]
			table := must(load(span(indices[0], 3))).Inputs[0]
			data.Inputs = append(data.Inputs, neighbors, table, tensors.FromScalar(float64(indices[0])/100))
			return data, nil
		},
		model: func(scope *model.Scope, _ any, in []*graph.Node) []*graph.Node {
			x := graph.Add(in[0], graph.ReduceSum(graph.Reshape(in[1], -1, 2, features), 1))
			x = graph.Add(x, graph.Mul(graph.ReduceAndKeep(in[2], graph.ReduceMax, 0), in[3]))
			return network(nil)(scope, nil, []*graph.Node{x})
		},
	}

	want := reference(o, 5, 3)
	onRanks(t, 2, func(b *gomlx.Backend) { assertSame(t, want, must(runSteps(b, o, 5, 3)), tolerance) })
}

// Each rank does all the work for a model that draws its own batch.
func TestBatchOfScalars(t *testing.T) {
	run := func(backend compute.Backend) *program {
		draw := func(scope *model.Scope, zero *graph.Node) *graph.Node {
			return dense(scope, "layer", scope.RandomNormal(zero.Graph(), shapes.Make(dtypes.Float64, 4, 3)), 1)
		}
		square := func(_, predictions []*graph.Node) *graph.Node { return graph.Square(predictions[0]) }

		p := &program{Loop: train.NewLoop(train.NewTrainer(backend, newStore(backend), draw, square, sgd(), nil, nil))}
		p.ringo, _ = backend.(*gomlx.Backend)
		must(p.RunSteps(p.shard(dataset.Zero()), 3))
		return p
	}

	want := run(plainBackend())
	onRanks(t, 2, func(b *gomlx.Backend) { assertSame(t, want, run(b), tolerance) })
}

// The program shares a tensor with a frozen variable, and has another variable without a value.
func TestVariablesThatNoStepChanges(t *testing.T) {
	onRanks(t, 2, func(b *gomlx.Backend) {
		table := tensors.FromValue([]float64{1, 2})
		p := newProgram(b, options{})
		store := p.Trainer.Store()
		store.VariableWithValue("/table", table).SetTrainable(false)
		must(p.RunSteps(p.shard(samples{batch: 4}), 1))

		require.NoError(t, store.VariableWithValue("/unused", 1.0).Reset())
		must(p.RunSteps(p.shard(samples{batch: 4}), 1))
		assert.Equal(t, []float64{1, 2}, floats(table))
	})
}

// Cross-validation, and then fine-tuning of the last model with another optimizer and a new layer.
func TestSeveralModels(t *testing.T) {
	run := func(backend compute.Backend) (all []*program) {
		for fold := range 2 {
			p := newProgram(backend, options{})
			must(p.RunSteps(p.shard(samples{batch: 4, first: 100 * fold}), 3))
			all = append(all, p)
		}

		deeper := network(func(scope *model.Scope, x *graph.Node) *graph.Node { return dense(scope, "new", x, features) })
		p := newProgramIn(backend, all[1].Trainer.Store(), options{model: deeper, optimizer: sgd})
		must(p.RunSteps(p.shard(samples{batch: 4}), 3))
		return append(all, p)
	}

	want := run(plainBackend())
	onRanks(t, 2, func(b *gomlx.Backend) {
		for i, got := range run(b) {
			assertSame(t, want[i], got, tolerance)
		}
	})
}

// Evaluations on rank 0 draw random numbers, which the next step must continue from.
func TestEvalOnOneRank(t *testing.T) {
	run := func(backend compute.Backend) *program {
		p := newProgram(backend, modelCases["dropout and noise"].options)
		if p.ringo == nil || p.ringo.Job().Rank() == 0 {
			p.afterStep(func() { must(p.Trainer.Eval(samples{batch: 3, end: 5})) })
		}
		must(p.RunSteps(p.shard(samples{batch: 4}), 4))
		return p
	}

	want := run(plainBackend())
	onRanks(t, 2, func(b *gomlx.Backend) { assertSame(t, want, run(b), tolerance) })
}

func TestShardEval(t *testing.T) {
	o := modelCases["plain batch normalization"].options
	data := samples{batch: 5, end: 16} // the last batch has one row

	alone := newProgram(plainBackend(), o)
	wantBefore := floats(must(alone.Trainer.Eval(data))...)
	must(alone.RunSteps(samples{batch: 6}, 3))
	must(norm.UpdateBatchNormAverages(alone.Trainer, data))
	wantAfter := floats(must(alone.Trainer.Eval(data))...)

	onRanks(t, 3, func(b *gomlx.Backend) {
		p := newProgram(b, o)
		sharded := b.ShardEval(p.Trainer, data)
		assert.InDeltaSlice(t, wantBefore, floats(must(p.Trainer.Eval(sharded))...), tolerance)

		must(p.RunSteps(p.shard(samples{batch: 6}), 3))
		must(norm.UpdateBatchNormAverages(p.Trainer, sharded))
		assert.InDeltaSlice(t, wantAfter, floats(must(p.Trainer.Eval(sharded))...), tolerance)
		assertSame(t, alone, p, tolerance)
		assert.Equal(t, 3, b.Job().Step())
	})
}

func TestEvalOfEndlessDatasetHonorsContext(t *testing.T) {
	newCluster(t).Run(1, func(ctx context.Context, group allreduce.Config) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		b := must(gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group}))
		defer b.Close()

		p := newProgram(b, middle(func(_ *model.Scope, x *graph.Node) *graph.Node {
			cancel()
			return x
		}))
		_, err := p.Trainer.Eval(b.ShardEval(p.Trainer, samples{batch: 2}))
		assert.ErrorIs(t, err, context.Canceled)
		return nil
	})
}

// newVisitCounter returns a program whose variable counts how often it has trained on each of n indices.
// It calls Resume if there is something to declare.
func newVisitCounter(b *gomlx.Backend, n int, declared ...any) (p *program, visits func() []float64) {
	store := model.NewStore()
	counts := store.VariableWithValue("/counts", make([]float64, n))
	if len(declared) > 0 {
		must(0, b.Resume(nil, append(declared, store)...))
	}

	lookUp := func(_ *model.Scope, indices *graph.Node) *graph.Node {
		return graph.Gather(counts.NodeValue(indices), graph.InsertAxes(indices, -1))
	}
	negatedSum := func(_, predictions []*graph.Node) *graph.Node { return graph.Neg(graph.ReduceAllSum(predictions[0])) }
	addOne := optimizer.StochasticGradientDescent().WithDecay(false).WithLearningRate(1).Done()

	p = &program{ringo: b, Loop: train.NewLoop(train.NewTrainer(b, store, lookUp, negatedSum, addOne, nil, nil))}
	return p, func() []float64 { return floats(counts.MustValue()) }
}

func loadIndices(indices []int) (train.Batch, error) { return train.Batch{Inputs: list(indices)}, nil }

// shuffledIndices returns a dataset whose own seed differs between the ranks.
func shuffledIndices(t *testing.T, b *gomlx.Backend, n, batch int) *dataset.InMemoryDataset {
	seed := testenv.Rand(t).Int64() + int64(b.Job().Rank())
	d := must(dataset.InMemoryFromData(b, "indices", []any{span(0, n)}, nil))
	return d.BatchSize(batch, false).Shuffle().WithRand(rand.New(rand.NewSource(seed)))
}

func TestEverySampleOncePerEpoch(t *testing.T) {
	const n, batch, epochs = 45, 8, 3
	for name, shard := range map[string]func(*program) train.Dataset{
		"shuffled": func(p *program) train.Dataset { return p.shard(shuffledIndices(t, p.ringo, n, batch)) },
		"sampler": func(p *program) train.Dataset {
			return p.ringo.Sample(p.Loop, must(ddp.NewSampler(n, batch, 1)), loadIndices)
		},
		"own files": func(p *program) train.Dataset {
			// One rank has no data, and one runs out before the other.
			files := []samples{{first: n, end: n}, {first: 0, end: 10}, {first: 10, end: n}}
			own := files[p.ringo.Job().Rank()]
			own.batch = batch
			own.load = loadIndices
			return p.concat(own)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onRanks(t, 3, func(b *gomlx.Backend) {
				p, visits := newVisitCounter(b, n)
				must(p.RunEpochs(shard(p), epochs))
				assert.Equal(t, slices.Repeat([]float64{epochs}, n), visits())
			})
		})
	}
}

func TestShuffleIsSeededByTheEpoch(t *testing.T) {
	run := func(backend compute.Backend) *program {
		d := must(dataset.InMemory(backend, samples{batch: 10, end: 20}, true))
		p := newProgram(backend, options{})
		must(p.RunEpochs(p.shuffle(d.BatchSize(8, false)), 3))
		return p
	}

	want := run(plainBackend())
	onRanks(t, 2, func(b *gomlx.Backend) { assertSame(t, want, run(b), tolerance) })
}

// Fine-tuning starts at the first batch, whatever the global step is.
func TestSampleAfterPretraining(t *testing.T) {
	const n, batch, steps = 45, 8, 6
	for name, run := range map[string]func(*program, train.Dataset) ([]*tensors.Tensor, error){
		"RunEpochs": func(p *program, d train.Dataset) ([]*tensors.Tensor, error) { return p.RunEpochs(d, 1) },
		"RunSteps": func(p *program, d train.Dataset) ([]*tensors.Tensor, error) {
			return p.RunSteps(d, steps)
		},
	} {
		onRanks(t, 2, func(b *gomlx.Backend) {
			p, visits := newVisitCounter(b, n)
			must(0, optimizer.GetGlobalStepVar(p.Trainer.Store()).SetValue(tensors.FromScalar(int64(1001))))
			p.Loop = train.NewLoop(p.Trainer)

			must(run(p, b.Sample(p.Loop, must(ddp.NewSampler(n, batch, 1)), loadIndices)))
			assert.Equal(t, slices.Repeat([]float64{1}, n), visits(), name)
		})
	}
}

func TestConcatIsOneBatch(t *testing.T) {
	o := modelCases["masked and weighted loss"].options
	want := reference(o, 7, 5)

	onRanks(t, 2, func(b *gomlx.Backend) {
		// Rank 0 has the first two rows of each batch.
		own := samples{batch: 7, load: func(indices []int) (train.Batch, error) {
			return o.load([][]int{indices[:2], indices[2:]}[b.Job().Rank()])
		}}
		p := newProgram(b, o)
		must(p.RunSteps(p.concat(own), 5))
		assertSame(t, want, p, tolerance)
	})
}

// A countingBackend counts the computations that are built on it.
type countingBackend struct {
	compute.Backend
	built int
}

func (b *countingBackend) Builder(name string) compute.Builder {
	b.built++
	return b.Backend.Builder(name)
}

// All batches have the same length, and thus one graph, but Concat divides them in more ways than a step
// keeps plans for.
func TestConcatBeyondThePlanLimit(t *testing.T) {
	skipOnXLA(t)
	const maxPlans = 64
	const batch = maxPlans + 2

	// The rows of rank 0 in each step. It returns to the first plan at the limit, and again beyond it.
	lengths := append(span(1, maxPlans), 1, maxPlans+1, 1)
	want := reference(options{optimizer: momentum}, batch, len(lengths))

	newCluster(t).Run(2, func(ctx context.Context, group allreduce.Config) error {
		inner := &countingBackend{Backend: plainBackend()}
		b := must(gomlx.Join(ctx, inner, ddp.Config{Group: group}))
		defer b.Close()

		own := samples{batch: batch, load: func(indices []int) (train.Batch, error) {
			boundary := lengths[indices[0]/batch]
			return load([][]int{indices[:boundary], indices[boundary:]}[group.Rank])
		}}
		p := newProgram(b, options{optimizer: momentum})

		var compiled []bool // by step
		p.afterStep(func() {
			compiled = append(compiled, inner.built > 0)
			inner.built = 0
		})
		must(p.RunSteps(p.concat(own), len(lengths)))

		assertSame(t, want, p, tolerance)
		assert.Equal(t, []bool{false, true, true}, compiled[maxPlans:])
		return nil
	})
}

func TestRanksThatDisagree(t *testing.T) {
	run := func(p *program, d train.Dataset) error {
		_, err := p.RunEpochs(d, 1)
		return err
	}

	for message, rank := range map[string]func(*gomlx.Backend, int) error{
		`different batches from dataset "test".*Concat`: func(b *gomlx.Backend, rank int) error {
			p := newProgram(b, options{})
			return run(p, p.shard(samples{batch: 4, end: 12, load: func(indices []int) (train.Batch, error) {
				indices[3] += rank * (indices[0] / 8) // only in the last batch
				return load(indices)
			}}))
		},
		`different samplers`: func(b *gomlx.Backend, rank int) error {
			p := newProgram(b, options{})
			return run(p, b.Sample(p.Loop, must(ddp.NewSampler(50, 4, uint64(rank))), load))
		},
		`different batches to TrainStep`: func(b *gomlx.Backend, rank int) error {
			return newProgram(b, options{}).trainStep(span(rank, 4))
		},
		`cannot be concatenated`: func(b *gomlx.Backend, rank int) error {
			p := newProgram(b, options{})
			return run(p, p.concat(samples{batch: 1, load: func([]int) (train.Batch, error) {
				return train.Batch{Inputs: list([][]float64{make([]float64, 3+rank)})}, nil
			}}))
		},
		`ending a run|starting a step`: func(b *gomlx.Backend, rank int) error {
			p := newProgram(b, options{})
			return run(p, p.shard(samples{batch: 4, end: 8 + 4*rank}))
		},
		`rank 1 is running a hook of OnRankZero, but rank 0 is ending a run`: func(b *gomlx.Backend, rank int) error {
			p := newProgram(b, options{})
			train.EveryNSteps(p.Loop, 2-rank, "output", 0, b.OnRankZero(func(*train.Loop, []*tensors.Tensor) error { return nil }))
			return run(p, p.shard(samples{batch: 4, end: 4}))
		},
		`different declared values`: func(b *gomlx.Backend, rank int) error {
			value := []float32{0}
			p := must(resumeProgram(b, options{}, &value))
			p.afterStep(func() { value[0] = float32(1 + rank) })
			return run(p, p.shard(samples{batch: 4, end: 4}))
		},
		`different graphs.*(variable /|$)`: func(b *gomlx.Backend, rank int) error {
			_, err := runSteps(b, middle(func(scope *model.Scope, x *graph.Node) *graph.Node {
				return layers.NewDense(scope, x, 5+rank).WithBias(false).Done()
			}), 4, 1)
			return err
		},
		`different graphs; use the same model, settings and constants`: func(b *gomlx.Backend, rank int) error {
			_, err := runSteps(b, middle(func(_ *model.Scope, x *graph.Node) *graph.Node { return graph.AddScalar(x, 1+rank) }), 4, 1)
			return err
		},
		`keep all variables of a step in the trainer's store`: func(b *gomlx.Backend, rank int) error {
			teacher := model.NewStore().VariableWithValue("/teacher", float64(rank))
			_, err := runSteps(b, middle(func(_ *model.Scope, x *graph.Node) *graph.Node { return graph.Add(x, teacher.NodeValue(x)) }), 4, 1)
			return err
		},
	} {
		t.Run(message, func(t *testing.T) {
			onRanks(t, 2, func(b *gomlx.Backend) {
				err := rank(b, b.Job().Rank())
				require.ErrorIs(t, err, allreduce.ErrMismatch)
				assert.Regexp(t, message, err.Error())
			})
		})
	}
}

func TestRankThatClosesEarly(t *testing.T) {
	want := reference(options{}, 4, 10)
	errLocal := errors.New("local error")

	for name, end := range map[string]func(*program){
		"Close": func(*program) {},
		"Leave": func(p *program) { p.ringo.Job().Leave() },
		"Abort": func(p *program) { p.ringo.Job().Abort(errLocal) },
		"panic": func(p *program) {
			assert.PanicsWithValue(t, errLocal, func() {
				defer p.ringo.Close()
				panic(errLocal)
			})
		},
	} {
		onRanks(t, 2, func(b *gomlx.Backend) {
			p := newProgram(b, options{})
			steps := 3 + 7*b.Job().Rank()
			var err error
			for step := 0; step < steps && err == nil; step++ {
				err = p.trainStep(span(4*step, 4))
			}

			switch {
			case steps == 3:
				require.NoError(t, err)
				end(p)
			case name == "Close":
				assert.ErrorIs(t, err, allreduce.ErrMismatch)
				assert.ErrorContains(t, err, "call Job.Stop")
			default:
				require.NoError(t, err, name)
				assertSame(t, want, p, tolerance)
			}
		})
	}
}

func TestOthersContinueAfterDatasetError(t *testing.T) {
	want := reference(options{}, 4, 5)
	errLoad := errors.New("load failed")
	onRanks(t, 2, func(b *gomlx.Backend) {
		fails := b.Job().Rank() == 0
		p, err := runSteps(b, options{load: func(indices []int) (train.Batch, error) {
			if fails && indices[0] == 8 {
				return train.Batch{}, errLoad
			}
			return load(indices)
		}}, 4, 5)

		if fails {
			assert.ErrorIs(t, err, errLoad)
		} else if assert.NoError(t, err) {
			assertSame(t, want, p, tolerance)
		}
	})
}

// A program that defers Close never sees its result.
func TestCloseLogsItsError(t *testing.T) {
	skipOnXLA(t)
	for _, damaged := range []bool{false, true} {
		var log jobLog
		newCluster(t, log.option()).Run(2, func(ctx context.Context, group allreduce.Config) error {
			b := must(gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group}))
			defer b.Close()

			p := must(runSteps(b, options{}, 4, 1))
			if damaged && group.Rank == 1 {
				damage(p.Trainer.Store())
			}
			return nil
		})

		logged := log.containing("level=ERROR")
		if !damaged {
			assert.Empty(t, logged)
			continue
		}
		require.Len(t, logged, 2, "one line for each rank")
		assert.Contains(t, logged[0], ddp.ErrDiverged.Error())
		assert.Contains(t, logged[0], "/last/dense/biases")
	}
}

func TestIncompleteConversion(t *testing.T) {
	data := samples{batch: 2, end: 4}
	onRanks(t, 1, func(b *gomlx.Backend) {
		p := newProgram(b, options{})
		_, err := p.RunSteps(data, 1)
		assert.ErrorContains(t, err, "did not come from the backend")

		p = newProgram(plainBackend(), options{})
		_, err = p.RunSteps(b.Shard(p.Loop, gomlx.Epochs(data)), 1)
		assert.ErrorContains(t, err, "another backend")

		p = newProgram(b, options{})
		_, err = p.RunSteps(dataset.Take(p.shard(data), 1), 1)
		assert.ErrorContains(t, err, "apply them last")
		_, err = p.Trainer.Eval(p.shard(data))
		assert.ErrorContains(t, err, "only by its loop")
	})
}

// Resume cannot foresee the types in an interface, so the checksum of a step may meet unexported fields. They are an error
// only if a copy of the state would lose their values.
func TestDeclaredInterfaceWithUnexportedField(t *testing.T) {
	type result struct {
		Loss     float64
		measured time.Time
	}
	gob.Register(result{})

	onRanks(t, 2, func(b *gomlx.Backend) {
		var best any = result{Loss: 1}
		p := must(resumeProgram(b, options{}, &best))
		assert.NoError(t, p.iteration(span(0, 4)))

		best = result{Loss: 1, measured: time.Unix(int64(b.Job().Rank()), 0)}
		err := p.iteration(span(0, 4))
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, "value.measured: the field is unexported")
	})
}

func TestRetryAfterLoadError(t *testing.T) {
	errLoad := errors.New("load failed")
	run := func(b *gomlx.Backend, failOnce bool) *program {
		p := newProgram(b, options{})
		d := b.Sample(p.Loop, must(ddp.NewSampler(50, 4, 1)), func(indices []int) (train.Batch, error) {
			if failOnce && p.LoopStep == 2 {
				failOnce = false
				return train.Batch{}, errLoad
			}
			return load(indices)
		})

		_, err := p.RunToGlobalStep(d, 5)
		if errors.Is(err, errLoad) {
			_, err = p.RunToGlobalStep(d, 5)
		}
		require.NoError(t, err)
		return p
	}

	var want *program
	onRanks(t, 1, func(b *gomlx.Backend) { want = run(b, false) })
	onRanks(t, 2, func(b *gomlx.Backend) {
		assertVariables(t, want.variables(), run(b, b.Job().Rank() == 1).variables(), tolerance)
	})
}

// The leak that this avoids takes more than 256 MiB of activations to show.
func TestActivationArenaIsDisabled(t *testing.T) {
	inner, err := compute.NewWithConfig("go:activation_arena")
	if err != nil {
		t.Skipf("this version of GoMLX has no such arena: %v", err)
	}

	defer must(gomlx.Wrap(inner, nil)).Finalize()
	assert.Equal(t, "Go Backend", inner.Name())
	assert.False(t, reflect.ValueOf(inner).Elem().FieldByName("UseActivationArena").Bool())
}

func TestEvalStepIsReported(t *testing.T) {
	skipOnXLA(t)
	var log jobLog
	newCluster(t, log.option()).Run(1, onBackend(strict, func(b *gomlx.Backend) {
		p := must(runSteps(b, options{}, 2, 1))
		must(p.Trainer.Eval(samples{batch: 2, end: 4}))
		assert.Empty(t, log.containing("EvalStep"))

		for range 2 {
			must(p.Trainer.EvalStep(must(load(span(0, 2)))))
		}
		assert.Len(t, log.containing("EvalStep"), 1)
	}))
}
