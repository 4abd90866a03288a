package gomlx_test

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
	. "github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/layers/attention"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

func table(dimensions ...int) *tensors.Tensor {
	values := make([]float64, shapes.Make(dtypes.Float64, dimensions...).Size())
	for i := range values {
		values[i] = 1 + math.Sin(float64(i*i))
	}
	return tensors.FromFlatDataAndDimensions(values, dimensions...)
}

// A mixer is a layer that also gets another input.
type mixer func(scope *model.Scope, x, other *Node) *Node

// withInput returns a program whose batches begin with another tensor.
func withInput(other func(indices []int) any, mix mixer) options {
	return options{
		load: func(indices []int) (train.Batch, error) {
			data, err := load(indices)
			data.Inputs = append(list(other(indices)), data.Inputs...)
			return data, err
		},
		model: func(scope *model.Scope, _ any, in []*Node) []*Node {
			return network(func(scope *model.Scope, x *Node) *Node { return mix(scope, x, in[0]) })(scope, nil, in[1:])
		},
	}
}

func withTable(mix mixer, dimensions ...int) options {
	return withInput(func([]int) any { return table(dimensions...) }, mix)
}

// withLabelTable returns a program whose labels begin with a table, which changes the logits.
func withLabelTable(apply func(logits, labels, table *Node) *Node, dimensions ...int) options {
	return options{
		noMetrics: true,
		load: func(indices []int) (train.Batch, error) {
			data, err := load(indices)
			data.Labels = append(list(table(dimensions...)), data.Labels...)
			return data, err
		},
		loss: func(labels, out []*Node) *Node {
			return loss.SparseCategoricalCrossEntropyLogits(labels[1:], []*Node{apply(out[0], labels[1], labels[0])})
		},
	}
}

func sequence(x *Node) *Node { return Reshape(x, rows(x), 4, 3) }

func lookUp(_ *model.Scope, x, table *Node) *Node {
	return Mul(x, Gather(table, InsertAxes(DivScalar(tokens(x), 2), -1)))
}

// languageModel has no labels, and a mask and positions before its sequences.
var languageModel = options{
	noMetrics: true,
	load: func(indices []int) (train.Batch, error) {
		x := tensors.FromFlatDataAndDimensions(floats(must(load(indices)).Inputs[0]), len(indices), 4, 3)
		return train.Batch{Inputs: list(table(4, 4), table(4, 2), x)}, nil
	},
	model: func(scope *model.Scope, _ any, in []*Node) []*Node {
		x := Add(dense(scope, "tokens", in[2], 3), InsertAxes(dense(scope, "positions", in[1], 3), 0))
		weights := Softmax(Add(Einsum("bik,bjk->bij", x, x), InsertAxes(in[0], 0)))
		return []*Node{Sub(Einsum("bij,bjk->bik", weights, x), in[2])}
	},
	loss: func(_, errors []*Node) *Node { return ReduceAllMean(Square(errors[0])) },
}

// All of these treat each sample by itself, so KeepLocal does not change their results.
var inputCases = map[string]options{
	"no labels": languageModel,
	"lookup":    withTable(lookUp, 4),
	"broadcast": withTable(func(_ *model.Scope, x, t *Node) *Node { return Mul(x, InsertAxes(t, 0)) }, features),
	"one row":   withTable(func(_ *model.Scope, x, t *Node) *Node { return Mul(x, t) }, 1, features),
	"positions": withTable(func(_ *model.Scope, x, t *Node) *Node {
		return Add(sequence(x), InsertAxes(Slice(t, AxisRange(0, 4)), 0))
	}, 8, 3),
	"adjacency": withTable(func(scope *model.Scope, x, t *Node) *Node {
		return ReduceMean(Tanh(dense(scope, "nodes", Einsum("ij,bjk->bik", t, sequence(x)), 3)), 1)
	}, 4, 4),
	"attention mask": withTable(func(scope *model.Scope, x, t *Node) *Node {
		mask := BroadcastPrefix(GreaterThan(t, Scalar(t.Graph(), t.DType(), 0.8)), rows(x))
		return ReduceMean(attention.SelfAttention(scope, sequence(x), 2, 2).WithQueryKeyMatrixMask(mask).Done(), 1)
	}, 4, 4),
	"class weights": withLabelTable(func(logits, labels, t *Node) *Node {
		return Mul(logits, InsertAxes(Gather(t, labels), -1))
	}, classes),
	"class priors": withLabelTable(func(logits, _, t *Node) *Node { return Add(logits, InsertAxes(t, 0)) }, classes),
	"prototypes":   withLabelTable(func(logits, _, t *Node) *Node { return Einsum("bk,ck->bc", logits, t) }, classes, classes),
	"equal samples": withInput(func(indices []int) any { return slices.Repeat([][]float64{{2}}, len(indices)) },
		func(_ *model.Scope, x, weights *Node) *Node { return Mul(x, weights) }),
}

// trainBy trains on one batch of each size, which reaches the ranks through the named method.
func trainBy(backend compute.Backend, method string, o options, sizes ...int) (p *program, err error) {
	o.optimizer = sgd
	p = newProgram(backend, o)
	taken := map[int]int{} // the batches of each size, which has its own sampler
	for _, size := range sizes {
		sampler := must(ddp.NewSampler(100*size, size, 1))
		indices := slices.Clone(sampler.Batch(taken[size]))
		taken[size]++
		data := samples{batch: 1, end: 1, load: func([]int) (train.Batch, error) { return o.load(indices) }}

		switch b := p.ringo; {
		case b == nil || method == "Shard":
			_, err = p.RunSteps(p.shard(data), 1)
		case method == "TrainStep":
			err = p.trainOn(must(o.load(indices)))
		case method == "Sample":
			_, err = p.RunSteps(b.Sample(p.Loop, sampler, o.load), 1)
		case method == "Concat":
			first, end := b.Job().Shard(size)
			indices = indices[first:end]
			if first == end {
				data.first = data.end
			}
			_, err = p.RunSteps(p.concat(data), 1)
		}
		if err != nil {
			return nil, err
		}
	}
	return p, nil
}

func assertOneProcess(t *testing.T, ranks int, method string, o options, sizes ...int) {
	t.Helper()
	want := must(trainBy(plainBackend(), method, o, sizes...))
	onRanks(t, ranks, func(b *gomlx.Backend) {
		got, err := trainBy(b, method, o, sizes...)
		require.NoError(t, err)
		assertVariables(t, want.variables(), got.variables(), tolerance)
	})
}

func assertRejected(t *testing.T, ranks int, method string, o options, size int, message string) {
	t.Helper()
	onRanks(t, ranks, func(b *gomlx.Backend) {
		_, err := trainBy(b, method, o, size)
		require.Error(t, err)
		assert.Regexp(t, message, err.Error())
	})
}

func keepingLocal(o options) options {
	o.keepLocal = true
	return o
}

// The batch sizes equal the lengths of the tables, divide them, or do neither, in all and on each rank.
func TestInputsThatAreNotBatches(t *testing.T) {
	methods := []string{"Shard", "Concat", "TrainStep", "Sample"}
	for i, name := range slices.Sorted(maps.Keys(inputCases)) {
		o := inputCases[name]
		if onXLA { // only the fused operations differ
			t.Run(name, func(t *testing.T) { assertOneProcess(t, 2, "Shard", keepingLocal(o), 4) })
			continue
		}

		for k, method := range methods {
			if testing.Short() && k != i%len(methods) {
				continue
			}
			ranks := 1 + (i+k)%3
			t.Run(fmt.Sprint(name, "/", method), func(t *testing.T) {
				assertOneProcess(t, ranks, method, o, 4, 8, 5, 2, 1)
				assertOneProcess(t, max(ranks, 2), method, keepingLocal(o), 4, 8, 2, 1)
			})
		}
	}
}

func TestShardEvalWithTables(t *testing.T) {
	skipOnXLA(t)
	for name, o := range inputCases {
		data := samples{batch: 4, end: 6, load: o.load}
		want := floats(must(newProgram(plainBackend(), o).Trainer.Eval(data))...)
		onRanks(t, 3, func(b *gomlx.Backend) {
			p := newProgram(b, o)
			got, err := p.Trainer.Eval(b.ShardEval(p.Trainer, data))
			require.NoError(t, err, name)
			assert.InDeltaSlice(t, want, floats(got...), tolerance, name)
		})
	}
}

func TestTablesThroughReplacement(t *testing.T) {
	skipOnXLA(t)
	for _, feedName := range []string{"Shard", "TrainStep", "Sample", "Concat"} {
		for _, keepLocal := range []bool{false, true} {
			t.Run(fmt.Sprint(feedName, "/", keepLocal), func(t *testing.T) {
				r := &replay{options: inputCases["prototypes"], feedName: feedName}
				r.optimizer = linear
				r.keepLocal = keepLocal
				f := fault{victim: 0, crashAt: 45, replace: true}
				r.check(t, f, play(t, f, r.program).results.all)
			})
		}
	}
}

// The second input meets the first as a table of prototypes would.
func TestTwoEncoders(t *testing.T) {
	skipOnXLA(t)
	encoders := func(gather func(*Node) *Node) options {
		return withInput(func(indices []int) any { return must(load(indices)).Inputs[0] },
			func(scope *model.Scope, x, y *Node) *Node {
				similarities := LogSoftmax(Einsum("ik,jk->ij", x, gather(dense(scope, "other", y, features))), 1)
				own := OneHot(Iota(x.Graph(), shapes.Make(dtypes.Int32, rows(x)), 0), rows(x), x.DType())
				return ReduceSum(Mul(own, similarities), 1)
			})
	}

	var local *program
	onRanks(t, 2, func(b *gomlx.Backend) {
		if p := must(trainBy(b, "Sample", keepingLocal(encoders(Sin)), 4)); b.Job().Rank() == 0 {
			local = p
		}
	})

	for _, method := range []string{"Shard", "Sample", "Concat"} {
		for ranks := 1; ranks <= 2; ranks++ {
			assertRejected(t, ranks, method, encoders(Sin), 4, `gomlx\.Gather.*KeepLocal.*changes the result`)
		}
		assertOneProcess(t, 2, method, encoders(gomlx.Gather), 4, 2)
		onRanks(t, 2, func(b *gomlx.Backend) {
			assertSame(t, local, must(trainBy(b, method, keepingLocal(encoders(Sin)), 4)), tolerance)
		})
	}
}

// The graph does not show whether the model has read the length of an input that it does not use.
func TestUnusedInput(t *testing.T) {
	skipOnXLA(t)
	o := withTable(func(_ *model.Scope, x, table *Node) *Node { return DivScalar(x, rows(table)) }, 4)
	for _, method := range []string{"Shard", "TrainStep", "Sample"} {
		assertOneProcess(t, 2, method, o, 4, 8, 5, 2, 1)
	}

	assertOneProcess(t, 2, "Sample", keepingLocal(o), 4, 8, 2, 1)
	assertOneProcess(t, 2, "Shard", keepingLocal(o), 8, 2, 1)
	assertRejected(t, 2, "Shard", keepingLocal(o), 4, `whether Inputs\[0\] has samples`)
	assertRejected(t, 2, "Concat", o, 8, `whether Inputs\[0\] has samples`)
}

func TestInputThatMayBeATable(t *testing.T) {
	skipOnXLA(t)
	scale := func(_ *model.Scope, x, t *Node) *Node { return Div(x, ReduceAllSum(t)) }
	o := withTable(scale, 4)
	for ranks := 1; ranks <= 2; ranks++ {
		assertRejected(t, ranks, "Shard", keepingLocal(o), 4, `whether Inputs\[0\].*constant.*Sample`)
	}
	assertRejected(t, 2, "Concat", o, 8, `whether Inputs\[0\].*constant.*Sample`)

	assertOneProcess(t, 2, "Shard", o, 4)
	assertOneProcess(t, 2, "Sample", keepingLocal(o), 4)

	constant := middle(func(scope *model.Scope, x *Node) *Node { return scale(scope, x, ConstTensor(x.Graph(), table(4))) })
	constant.load = load
	assertOneProcess(t, 2, "Concat", constant, 8)
}

// A table with layers of its own and the length of the batch looks like the second side of a contrastive loss.
func TestEncodedTable(t *testing.T) {
	skipOnXLA(t)
	prototypes := func(gather func(*Node) *Node) options {
		return withTable(func(scope *model.Scope, x, t *Node) *Node {
			return ReduceMax(Einsum("bk,ck->bc", x, gather(dense(scope, "table", t, features))), 1)
		}, 4, 3)
	}

	assertOneProcess(t, 2, "Shard", prototypes(Sin), 5, 2, 1)
	assertRejected(t, 2, "Shard", prototypes(Sin), 4, `gomlx\.Gather.*Inputs\[0\] is a fixed table`)
	assertOneProcess(t, 2, "Shard", prototypes(gomlx.Gather), 4)
}

// In the last batch, each rank has one row, like the table.
func TestConcatEndsWithOneRow(t *testing.T) {
	skipOnXLA(t)
	o := withTable(func(_ *model.Scope, x, t *Node) *Node { return Mul(x, Reshape(t)) }, 1)
	want := newProgram(plainBackend(), o)
	must(want.RunEpochs(samples{batch: 4, end: 6, load: o.load}, 1))

	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, o)
		own := samples{batch: 4, end: 6, load: func(indices []int) (train.Batch, error) {
			first, end := b.Job().Shard(len(indices))
			return o.load(indices[first:end])
		}}
		must(p.RunEpochs(p.concat(own), 1))
		assertSame(t, want, p, tolerance)
	})
}

func TestConcatOfDifferentTables(t *testing.T) {
	skipOnXLA(t)
	o := withInput(func(indices []int) any { return []float64{1, 2, 3, float64(indices[0])} }, lookUp)
	for _, size := range []int{2, 4, 6, 8} {
		assertRejected(t, 2, "Concat", o, size, `different values of Inputs\[0\]`)
	}
}

// Row numbers are valid only in the batch that they were made for.
func TestInputWithRowNumbers(t *testing.T) {
	skipOnXLA(t)
	mixup := func(gather func(*Node) *Node) options {
		return withInput(func(indices []int) any { return append(span(1, len(indices)-1), 0) },
			func(_ *model.Scope, x, partners *Node) *Node {
				return Add(x, Gather(gather(x), InsertAxes(partners, -1)))
			})
	}

	assertRejected(t, 2, "Shard", keepingLocal(mixup(Sin)), 4, `Inputs\[0\].*row numbers`)
	assertRejected(t, 2, "Concat", mixup(gomlx.Gather), 4, `Inputs\[0\].*row numbers`)
	assertOneProcess(t, 2, "Shard", mixup(gomlx.Gather), 4)
	onRanks(t, 2, func(b *gomlx.Backend) { must(trainBy(b, "Concat", keepingLocal(mixup(Sin)), 4)) })
}

// The labels are positions in the second side of a contrastive loss.
func TestLabelsThatAreRowNumbers(t *testing.T) {
	skipOnXLA(t)
	o := options{
		load: func(indices []int) (train.Batch, error) {
			n := len(indices)
			return train.Batch{
				Inputs: slices.Concat(must(load(indices)).Inputs, must(load(indices)).Inputs),
				Labels: list(tensors.FromFlatDataAndDimensions(span(0, n), n, 1)),
			}, nil
		},
		model: func(scope *model.Scope, _ any, in []*Node) []*Node {
			return []*Node{Einsum("ik,jk->ij", dense(scope, "x", in[0], 3), gomlx.Gather(dense(scope, "y", in[1], 3)))}
		},
	}

	assertRejected(t, 2, "Concat", o, 4, `Labels\[0\].*row numbers.*Backend.Shard`)
	assertRejected(t, 2, "Sample", o, 4, `Labels\[0\].*Backend.Shard`)
	assertOneProcess(t, 2, "Shard", o, 4)
}

// withColumn returns a program that has another input, with the given values for each sample.
func withColumn(values func(indices []int, row int) []float64) options {
	column := func(indices []int) any {
		var all [][]float64
		for row := range indices {
			all = append(all, values(indices, row))
		}
		return all
	}
	return withInput(column, func(_ *model.Scope, x, c *Node) *Node { return Add(x, Sin(ReduceAndKeep(c, ReduceMean, 1))) })
}

func TestLoadersThatDependOnTheBatch(t *testing.T) {
	skipOnXLA(t)
	scale := func(_ *model.Scope, x, t *Node) *Node { return Div(x, t) }
	for name, o := range map[string]options{
		"normalization": withColumn(func(in []int, row int) []float64 { return []float64{float64(in[row] - slices.Max(in))} }),
		"mixup":         withColumn(func(in []int, row int) []float64 { return []float64{float64(in[(row+1)%len(in)])} }),
		"position":      withColumn(func(_ []int, row int) []float64 { return []float64{float64(row)} }),
		"seed":          withColumn(func(in []int, _ int) []float64 { return []float64{float64(in[0])} }),
		"padding":       withColumn(func(in []int, _ int) []float64 { return make([]float64, 1+slices.Max(in)) }),
		"scalar":        withInput(func(in []int) any { return float64(len(in)) }, scale),
	} {
		t.Run(name, func(t *testing.T) {
			for ranks := 1; ranks <= 3; ranks++ {
				assertRejected(t, ranks, "Sample", o, 6, `Inputs\[0\].*other indices.*Backend.Shard`)
			}
			assertOneProcess(t, 2, "Shard", o, 6)
		})
	}
}

func TestRandomLoader(t *testing.T) {
	skipOnXLA(t)
	generator := rand.New(rand.NewPCG(1, 2))
	stateful := withColumn(func([]int, int) []float64 { return []float64{generator.Float64()} })
	assertRejected(t, 1, "Sample", stateful, 6, `Inputs\[0\].*same indices.*LoopStep`)

	newCluster(t).Run(1, onBackend(ddp.Config{CheckEvery: -1}, func(b *gomlx.Backend) {
		must(trainBy(b, "Sample", stateful, 6))
	}))

	seeded := func(backend compute.Backend) *program {
		step := uint64(0)
		o := withColumn(func(in []int, row int) []float64 {
			return []float64{rand.New(rand.NewPCG(step, uint64(in[row]))).Float64()}
		})
		o.afterBatch = func(*program) { step++ }
		return must(trainBy(backend, "Sample", o, 6, 6))
	}
	want := seeded(plainBackend())
	onRanks(t, 2, func(b *gomlx.Backend) { assertSame(t, want, seeded(b), tolerance) })
}

func TestLoaderIsCheckedPeriodically(t *testing.T) {
	skipOnXLA(t)
	newCluster(t).Run(2, onBackend(ddp.Config{CheckEvery: 20}, func(b *gomlx.Backend) {
		p := newProgram(b, options{})
		loaded := map[int]int{} // by step
		d := b.Sample(p.Loop, must(ddp.NewSampler(400, 4, 1)), func(indices []int) (train.Batch, error) {
			loaded[p.LoopStep] += len(indices)
			if p.LoopStep > 15 {
				slices.Reverse(indices)
			}
			return load(indices)
		})

		_, err := p.RunSteps(d, 30)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.Equal(t, 20, p.LoopStep)
		assert.Equal(t, 2, loaded[19], "between checks, a rank loads only its part")
	}))
}
