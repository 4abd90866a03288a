package gomlx_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
	. "github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/ml/layers"
	"github.com/gomlx/gomlx/ml/layers/activation"
	"github.com/gomlx/gomlx/ml/layers/attention"
	"github.com/gomlx/gomlx/ml/layers/kan"
	"github.com/gomlx/gomlx/ml/layers/lstm"
	"github.com/gomlx/gomlx/ml/layers/norm"
	"github.com/gomlx/gomlx/ml/layers/peft"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/nn"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/zoo/transformer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

// A modelCase is a program that must give the result of one process.
type modelCase struct {
	options
	extra     int // collectives per step, compared with a plain dense model
	needsXLA  bool
	tolerance float64
}

func middle(l layer) options { return options{model: network(l)} }

func rows(x *Node) int { return x.Shape().Dim(0) }

// tokens returns integers from 0 to 7 that depend on x.
func tokens(x *Node) *Node { return ConvertDType(StopGradient(MulScalar(Abs(x), 7.9)), dtypes.Int32) }

func batchNorm(scope *model.Scope, x *Node) *Node { return norm.BatchNorm(scope, x, -1).Done() }

// loadMasked adds weights and a mask to the labels. With three ranks, some have no unmasked sample.
func loadMasked(indices []int) (train.Batch, error) {
	var weights []float64
	var mask []bool
	for _, i := range indices {
		weights = append(weights, float64(1+i%5))
		mask = append(mask, i%7 < 3)
	}

	data, err := load(indices)
	data.Labels = append(data.Labels, list(weights, mask)...)
	return data, err
}

func triplet(labels, predictions []*Node) *Node {
	return loss.TripletLoss(labels, predictions, loss.TripletMiningStrategyAll, 1, loss.PairwiseDistanceMetricL2)
}

// contrastive compares each row of x with the rows of others, and rewards similarity with its own.
func contrastive(x, others *Node) *Node {
	similarities := LogSoftmax(Einsum("ik,jk->ij", x, others), 1)
	return ReduceAndKeep(Where(Diagonal(x.Graph(), rows(x)), similarities, ZerosLike(similarities)), ReduceSum, 1)
}

func rotaryTransformer(scope *model.Scope, x *Node) *Node {
	m := transformer.New(scope).WithVocabSize(8).WithEmbedDim(8).WithNumLayers(1).WithNumHeads(2).WithHeadDim(4)
	m = m.WithNumKVHeads(1).WithRoPE(10000).WithNormalization("rms").WithCausalMask(true)
	return ReduceMean(m.Logits(tokens(x), transformer.CallOptions{}), 1)
}

var modelCases = map[string]modelCase{
	"dense": {},
	"fused layers": {options: middle(func(scope *model.Scope, x *Node) *Node {
		return Softmax(activation.Gelu(norm.LayerNorm(scope, x, -1).Done()))
	})},
	"regularization": {options: middle(func(scope *model.Scope, x *Node) *Node {
		scope.SetParam("l2_regularization", 0.1)
		return dense(scope, "regularized", x, 5)
	})},
	"unused and equal gradients": {options: middle(func(scope *model.Scope, x *Node) *Node {
		variable := func(name string) *Node { return scope.VariableWithValue(name, 1.0).NodeValue(x) }
		variable("unused")
		return Mul(x, Add(variable("a"), variable("b")))
	})},
	"dropout and noise": {options: middle(func(scope *model.Scope, x *Node) *Node {
		noise := scope.RandomNormal(x.Graph(), shapes.Make(x.DType(), 1, features))
		return layers.DropoutStatic(scope, Add(x, noise), 0.3)
	})},
	"embedding": {options: middle(func(scope *model.Scope, x *Node) *Node {
		return layers.Embedding(scope, tokens(x), x.DType(), 8, 2)
	})},
	"convolution and pooling": {options: middle(func(scope *model.Scope, x *Node) *Node {
		images := layers.Convolution(scope.In("a"), Reshape(x, rows(x), 2, 2, 3)).Channels(4).KernelSize(2).PadSame().Done()
		images = Interpolate(images, NoInterpolation, 4, 4, NoInterpolation).Nearest().Done()
		images = layers.Convolution(scope.In("b"), images).Channels(4).KernelSize(2).Dilations(2).PadSame().Done()
		return Add(MaxPool(images).Window(2).Done(), MeanPool(images).Window(2).Done())
	})},
	"attention": {options: middle(func(scope *model.Scope, x *Node) *Node {
		return attention.SelfAttention(scope, Reshape(x, rows(x), 3, 4), 2, 2).WithCausalMask(true).Done()
	})},
	"transformer": {tolerance: 1e-5, options: options{optimizer: sgd, model: network(func(scope *model.Scope, x *Node) *Node {
		m := transformer.New(scope).WithVocabSize(8).WithEmbedDim(8).WithNumLayers(1).WithNumHeads(2).WithHeadDim(4)
		return ReduceMean(m.Logits(tokens(x), transformer.CallOptions{}), 1)
	})}},
	"transformer with RoPE and RMSNorm": {tolerance: 1e-5, options: options{optimizer: sgd, model: network(rotaryTransformer)}},
	"low-rank adapter": {tolerance: 1e-5, options: options{optimizer: sgd, model: inFloat32(network(func(scope *model.Scope, x *Node) *Node {
		scope.SetParam(peft.ParamRank, 2)
		return peft.Apply(scope, x, scope.VariableWithShape("base", shapes.Make(x.DType(), features, 3)), nil)
	}))}},
	"top k": {options: middle(func(_ *model.Scope, x *Node) *Node {
		values, _ := TopK(x, 3, -1)
		return Concatenate([]*Node{values, Where(TopKMask(x, 2, -1), x, ZerosLike(x))}, -1)
	})},
	"cumulative": {options: middle(func(_ *model.Scope, x *Node) *Node { return Add(CumSum(x, -1), CumMax(x, -1)) })},
	"transposed convolution": {options: middle(func(scope *model.Scope, x *Node) *Node {
		kernel := scope.VariableWithShape("kernel", shapes.Make(x.DType(), 3, 3, 3)).NodeValue(x)
		return Convolve(Reshape(x, rows(x), 4, 3), kernel).InputDilationPerAxis(2).PadSame().Done()
	})},
	"slices and interpolation": {options: middle(func(_ *model.Scope, x *Node) *Node {
		windows := GatherSlices(x, []int{1}, Const(x.Graph(), [][]int32{{1}, {2}, {7}}), []int{5}, false)
		return Interpolate(InsertAxes(Transpose(windows, 0, 1), -1), NoInterpolation, 5, 4, NoInterpolation).Bilinear().Done()
	})},
	"lstm": {options: middle(func(scope *model.Scope, x *Node) *Node {
		_, last, _ := lstm.New(scope, Reshape(x, rows(x), 4, 3), 3).Done()
		return Squeeze(last, 0)
	})},
	"kan": {options: middle(func(scope *model.Scope, x *Node) *Node { return kan.New(scope, x, 3).Done() })},
	"fft": {needsXLA: true, options: middle(func(_ *model.Scope, x *Node) *Node { return Real(RealFFT(x)) })},
	"batch in another axis": {options: middle(func(_ *model.Scope, x *Node) *Node {
		timeMajor := Transpose(Reshape(x, rows(x), 3, 4), 0, 1)
		flat := Sin(Reshape(timeMajor, -1, 2))
		return Transpose(Reshape(flat, 3, rows(x), 4), 0, 1)
	})},
	"two batches concatenated": {options: middle(func(scope *model.Scope, x *Node) *Node {
		noise := scope.RandomNormal(x.Graph(), x.Shape())
		both := dense(scope, "both", Concatenate([]*Node{x, noise}, 0), 3)
		return Mul(Slice(both, AxisRange(0, rows(x))), Slice(both, AxisRange(rows(x))))
	})},
	"one element of each row": {options: middle(func(_ *model.Scope, x *Node) *Node {
		column := tokens(Slice(x, AxisRange(), AxisElem(0)))
		return Gather(x, Concatenate([]*Node{Iota(x.Graph(), column.Shape(), 0), column}, -1))
	})},
	"several elements of each row": {options: middle(func(_ *model.Scope, x *Node) *Node {
		columns := tokens(x)
		return Gather(x, Concatenate([]*Node{Reshape(Iota(x.Graph(), columns.Shape(), 0), -1, 1), Reshape(columns, -1, 1)}, 1))
	})},
	"quantized embedding": {options: middle(func(_ *model.Scope, x *Node) *Node {
		table := Iota(x.Graph(), shapes.Make(dtypes.Uint8, 8, 34), 0)
		format := &Quantization{Scheme: compute.QuantGGML, GGMLType: compute.GGMLQ8_0}
		return StopGradient(ConvertDType(nn.QuantizedGather(table, InsertAxes(tokens(x), -1), format), x.DType()))
	})},
	"row numbers": {options: middle(func(_ *model.Scope, x *Node) *Node {
		return Add(x, Sin(Iota(x.Graph(), x.Shape(), 0)))
	})},
	"sort within rows": {options: middle(func(_ *model.Scope, x *Node) *Node {
		return Mul(x, StopGradient(Sort(x, 1, true)))
	})},
	"control flow without the batch": {options: middle(func(scope *model.Scope, x *Node) *Node {
		g := x.Graph()
		factor := scope.VariableWithValue("factor", 1.5).SetTrainable(false).NodeValue(g)
		double := NewClosure(g, func(g *Graph) []*Node { return []*Node{Const(g, 2.0)} })
		halve := NewClosure(g, func(g *Graph) []*Node { return []*Node{Const(g, 0.5)} })
		return Mul(x, StopGradient(If(GreaterThan(factor, OnesLike(factor)), double, halve)[0]))
	})},
	"moving average": {options: middle(func(scope *model.Scope, x *Node) *Node {
		v := scope.VariableWithValue("center", [][]float64{make([]float64, features)}).SetTrainable(false)
		center := v.NodeValue(x)
		v.SetNodeValue(Add(MulScalar(center, 0.9), MulScalar(ReduceAndKeep(x, ReduceMean, 0), 0.1)))
		return Sub(x, center)
	})},
	"histogram": {extra: 1, options: middle(func(scope *model.Scope, x *Node) *Node {
		v := scope.VariableWithValue("counts", make([]int32, 8)).SetTrainable(false)
		counts := v.NodeValue(x)
		indices := tokens(Slice(x, AxisRange(), AxisElem(0)))
		v.SetNodeValue(ScatterSum(counts, indices, OnesLike(Squeeze(indices, 1)), false, false))
		return Mul(x, Cos(ConvertDType(ReduceAllMax(counts), x.DType())))
	})},

	"masked and weighted loss": {extra: 1, options: options{load: loadMasked}},
	"batch normalization":      {extra: 2, needsXLA: true, options: options{optimizer: sgd, model: network(batchNorm)}},
	"plain batch normalization": {extra: 2, options: middle(func(scope *model.Scope, x *Node) *Node {
		return norm.BatchNorm(scope, x, -1).UseBackendInference(false).Done()
	})},
	"maximum over the batch": {extra: 2, options: middle(func(_ *model.Scope, x *Node) *Node {
		return Div(x, AddScalar(ReduceAndKeep(x, ReduceMax, 0), 2))
	})},
	"triplet loss": {extra: 2, options: options{optimizer: sgd, loss: gomlx.GatherLoss(triplet)}},
	"hard triplet loss": {extra: 2, tolerance: 1e-5, options: options{
		optimizer: sgd,
		model:     inFloat32(network(nil)),
		loss: gomlx.GatherLoss(func(labels, predictions []*Node) *Node {
			return loss.TripletLoss(labels, predictions, loss.TripletMiningStrategyHard, 1, loss.PairwiseDistanceMetricL2)
		}),
	}},
	"contrastive": {extra: 2, options: middle(func(_ *model.Scope, x *Node) *Node {
		return contrastive(x, gomlx.Gather(Sin(x)))
	})},
	"mixup": {extra: 2, options: middle(func(_ *model.Scope, x *Node) *Node {
		all := gomlx.Gather(x)
		twice := Concatenate([]*Node{all, all}, 0)
		return Add(x, Slice(twice, AxisRange(1, 1+rows(x))))
	})},
}

// A counter counts the collectives of a rank.
type counter struct{ all, allReduces atomic.Int64 }

func (c *counter) WantsSpans() bool { return false }

func (c *counter) Observe(_ context.Context, e observe.Event) {
	if e.Kind != observe.OperationStarted {
		return
	}
	c.all.Add(1)
	if e.Operation.Name == "allreduce" {
		c.allReduces.Add(1)
	}
}

// collectivesPerStep returns the numbers of collectives, and of AllReduce calls among them, in a step
// after the first.
func collectivesPerStep(t *testing.T, o options) (all, allReduces int) {
	var counted counter
	newCluster(t).Run(2, func(ctx context.Context, group allreduce.Config) error {
		if group.Rank == 0 {
			group.Observer = observe.Multi(group.Observer, &counted)
		}
		return onBackend(ddp.Config{}, func(b *gomlx.Backend) {
			p := newProgram(b, o)
			if group.Rank == 0 {
				p.afterStep(func() {
					all = int(counted.all.Swap(0))
					allReduces = int(counted.allReduces.Swap(0))
				})
			}
			must(p.RunSteps(p.shard(samples{batch: 4, load: o.load}), 2))
		})(ctx, group)
	})
	return all, allReduces
}

func TestNoExtraCollectives(t *testing.T) {
	testenv.Long(t)
	// One AllReduce is for the gradients. Another is Grow's, which asks whether any process is joining.
	base, baseAllReduces := collectivesPerStep(t, options{})
	assert.LessOrEqual(t, base, 5)

	for name, c := range modelCases {
		if c.needsXLA != onXLA { // the backend does not affect the number
			continue
		}
		all, allReduces := collectivesPerStep(t, c.options)
		assert.Equal(t, c.extra, all-base, name)
		assert.Equal(t, c.extra, allReduces-baseAllReduces, name)
	}
}

func TestModels(t *testing.T) {
	testenv.Long(t)
	const steps = 4
	for name, c := range modelCases {
		t.Run(name, func(t *testing.T) {
			if c.needsXLA && !onXLA {
				t.Skip("GoMLX's Go backend cannot train this model")
			}
			if !c.needsXLA && !testenv.Exhaustive() {
				skipOnXLA(t)
			}
			if c.tolerance == 0 {
				c.tolerance = tolerance
			}

			// Seven rows give three ranks unequal parts.
			want := reference(c.options, 7, steps)
			onRanks(t, 3, func(b *gomlx.Backend) {
				assertSame(t, want, must(runSteps(b, c.options, 7, steps)), c.tolerance)
			})
		})
	}
}

func TestGradientsOfCallAndIf(t *testing.T) {
	o := middle(func(scope *model.Scope, x *Node) *Node {
		g := x.Graph()
		f := NewFunction(g, "f", func(g *Graph) []*Node { return []*Node{Sin(Parameter(g, "x", x.Shape()))} })
		if onXLA { // where GoMLX cannot build this gradient of If
			return f.Call(x)[0]
		}

		factor := scope.VariableWithValue("factor", 1.5).NodeValue(g)
		sin := NewClosure(g, func(*Graph) []*Node { return []*Node{Sin(factor)} })
		cos := NewClosure(g, func(*Graph) []*Node { return []*Node{Cos(factor)} })
		return Mul(f.Call(x)[0], If(IsPositive(factor), sin, cos)[0])
	})

	want, err := runSteps(plainBackend(), o, 7, 2)
	if err != nil && strings.Contains(err.Error(), "no gradient is defined") {
		t.Skip("this version of GoMLX lacks them")
	}
	require.NoError(t, err)
	onRanks(t, 2, func(b *gomlx.Backend) { assertSame(t, want, must(runSteps(b, o, 7, 2)), tolerance) })
}

// A batch with one or two rows leaves some ranks without any.
func TestFewerRowsThanRanks(t *testing.T) {
	for _, name := range []string{"dense", "masked and weighted loss", "maximum over the batch", "mixup"} {
		for batch := 1; batch <= 2; batch++ {
			t.Run(fmt.Sprint(name, "/", batch), func(t *testing.T) {
				o := modelCases[name].options
				want := reference(o, batch, 3)
				onRanks(t, 3, func(b *gomlx.Backend) { assertSame(t, want, must(runSteps(b, o, batch, 3)), tolerance) })
			})
		}
	}
}

func TestOperationsThatMixRows(t *testing.T) {
	for operation, o := range map[string]options{
		"loss.TripletLoss|loss.pairwise": {loss: triplet},
		"DotGeneral":                     middle(func(_ *model.Scope, x *Node) *Node { return contrastive(x, x) }),
		"Reverse":                        middle(func(_ *model.Scope, x *Node) *Node { return StopGradient(Reverse(x, 0)) }),
		"Sort":                           middle(func(_ *model.Scope, x *Node) *Node { return StopGradient(Sort(x, 0, true)) }),
		"CumSum|ReduceWindow":            middle(func(_ *model.Scope, x *Node) *Node { return StopGradient(CumSum(x, 0)) }),
		"Slice":                          middle(func(_ *model.Scope, x *Node) *Node { return Sub(x, Slice(x, AxisElem(0))) }),
		"Reshape":                        middle(func(_ *model.Scope, x *Node) *Node { return Softmax(Reshape(x, 3, 2, features), 1) }),
		"ArgMinMax": middle(func(_ *model.Scope, x *Node) *Node {
			return Add(x, InsertAxes(ConvertDType(StopGradient(ArgMax(x, 0)), x.DType()), 0))
		}),
		"Gather": middle(func(_ *model.Scope, x *Node) *Node {
			return Gather(x, DivScalar(tokens(Slice(x, AxisRange(), AxisElem(0))), 2))
		}),
	} {
		t.Run(operation, func(t *testing.T) {
			onRanks(t, 1, func(b *gomlx.Backend) {
				_, err := runSteps(b, o, 6, 1)
				assert.ErrorIs(t, err, allreduce.ErrNotSupported)
			})
			onRanks(t, 2, func(b *gomlx.Backend) {
				p, err := runSteps(b, o, 6, 1)
				require.ErrorIs(t, err, allreduce.ErrNotSupported)
				assert.Regexp(t, operation, err.Error())
				assert.Regexp(t, `\.go:\d+.*gomlx\.Gather.*KeepLocal`, err.Error())

				// The error leaves the variables and the job usable.
				must(p.Trainer.Eval(samples{batch: 6, end: 6}))
				assert.Equal(t, 1.0, must(b.Job().Mean(t.Context(), 1, 1)))
			})
		})
	}
}

func TestOperationsThatCannotBeRecorded(t *testing.T) {
	skipOnXLA(t)
	for message, f := range map[string]func(*Node) *Node{
		"NonZero in the graph of a trainer": func(x *Node) *Node { return NonZero(x) },
		"has dynamic axes": func(x *Node) *Node {
			return DynamicIota(x.Graph(), x.DType(), 0, DynamicDim(ReduceAllMax(tokens(x))))
		},
	} {
		o := middle(func(_ *model.Scope, x *Node) *Node {
			return Add(x, StopGradient(ConvertDType(ReduceAllSum(f(x)), x.DType())))
		})
		onRanks(t, 1, func(b *gomlx.Backend) {
			_, err := runSteps(b, o, 4, 1)
			assert.ErrorContains(t, err, message)

			_, err = CallOnce(b, f, []float64{0, 1})
			assert.NoError(t, err, "a local computation")
		})
	}
}

// GoMLX turns the buffers of such a store into constants.
func TestInferenceWithDonatedStore(t *testing.T) {
	predict := func(backend compute.Backend, asConstants bool) []float64 {
		store := must(runSteps(backend, options{}, 4, 1)).Trainer.Store().WithVariableAsConst(asConstants)
		if b, ok := backend.(*gomlx.Backend); ok {
			must(0, b.Close())
		}

		exec := must(model.NewExec(backend, store, func(scope *model.Scope, x *Node) *Node {
			return network(nil)(scope, nil, []*Node{x})[0]
		}))
		return floats(must(exec.DonateStore().Call(must(load(span(0, 2))).Inputs[0]))...)
	}

	want := predict(plainBackend(), false)
	for _, asConstants := range []bool{false, true} {
		onRanks(t, 1, func(b *gomlx.Backend) { assert.InDeltaSlice(t, want, predict(b, asConstants), tolerance) })
	}
}

// With equal parts, KeepLocal is the same as accumulating the gradients of the parts in one process.
func TestKeepLocal(t *testing.T) {
	const ranks, part, steps = 2, 8, 3
	for accumulate := 1; accumulate <= 2; accumulate++ {
		o := options{loss: triplet, optimizer: sgd, keepLocal: true, accumulate: ranks * accumulate}
		want := reference(o, part, ranks*accumulate*steps)

		o.accumulate = accumulate
		onRanks(t, ranks, func(b *gomlx.Backend) {
			got := must(runSteps(b, o, ranks*part, accumulate*steps))
			assertVariables(t, want.variables(), got.variables(), tolerance)
		})
	}
}

// The job compares all variables in every step, including the averages of batch normalization.
func TestKeepLocalKeepsReplicasEqual(t *testing.T) {
	o := options{keepLocal: true, model: network(func(scope *model.Scope, x *Node) *Node {
		return layers.DropoutStatic(scope, batchNorm(scope, x), 0.5)
	})}
	for _, batch := range []int{2, 7} {
		onRanks(t, 3, func(b *gomlx.Backend) { must(runSteps(b, o, batch, 3)) })
	}
}

func TestKeepLocalRejectsWhatItCannotAverage(t *testing.T) {
	for message, l := range map[string]layer{
		"both Gather and": func(_ *model.Scope, x *Node) *Node { return gomlx.Gather(x) },
		"for each sample": func(_ *model.Scope, x *Node) *Node {
			x.SetLogged("activations")
			return x
		},
	} {
		onRanks(t, 2, func(b *gomlx.Backend) {
			_, err := runSteps(b, options{model: network(l), keepLocal: true}, 4, 1)
			assert.ErrorContains(t, err, message)
		})
	}
}

// The model classifies all samples correctly, and the parts are unequal.
func TestKeepLocalAveragesMetrics(t *testing.T) {
	o := options{keepLocal: true}
	o.model = func(scope *model.Scope, _ any, inputs []*Node) []*Node {
		gain := scope.VariableWithValue("gain", 1.0).NodeValue(inputs[0])
		return []*Node{Mul(Slice(inputs[0], AxisRange(), AxisRange(0, classes)), gain)}
	}
	onRanks(t, 2, func(b *gomlx.Backend) {
		const accuracy = 2
		assert.InDelta(t, 1, must(runSteps(b, o, 3, 10)).metrics[9][accuracy], tolerance)
	})
}

// All samples are equal, so identical masks on both ranks would give the loss of a single rank.
func TestKeepLocalDrawsDifferentMasks(t *testing.T) {
	o := middle(func(scope *model.Scope, x *Node) *Node { return layers.DropoutStatic(scope, x, 0.5) })
	o.keepLocal = true
	o.load = func(indices []int) (train.Batch, error) { return load(make([]int, len(indices))) }

	alone := reference(o, 2, 1).metrics[0][0]
	onRanks(t, 2, func(b *gomlx.Backend) {
		together := must(runSteps(b, o, 4, 1)).metrics[0][0]
		assert.Greater(t, (together-alone)*(together-alone), 1e-8)
	})
}

func TestSameBitsAsAccumulation(t *testing.T) {
	const part, steps = 4, 20
	o := options{model: inFloat32(network(nil))}
	if onXLA {
		t.Skip("XLA fuses and reorders the operations of each executable differently")
	}

	for _, ranks := range []int{2, 4} {
		accumulating := o
		accumulating.accumulate = ranks
		want := reference(accumulating, part, ranks*steps).weights()

		for _, bucketBytes := range []int{1, 300, 700, 0} {
			newCluster(t).Run(ranks, onBackend(ddp.Config{BucketBytes: bucketBytes}, func(b *gomlx.Backend) {
				got := must(runSteps(b, o, ranks*part, steps)).weights()
				assert.True(t, slices.Equal(want, got), "%d ranks, buckets of %d bytes", ranks, bucketBytes)
			}))
		}
	}
}

func TestBFloat16(t *testing.T) {
	o := options{model: inFloat32(network(nil)), optimizer: sgd}
	want := reference(o, 7, 5)
	newCluster(t).Run(3, onBackend(ddp.Config{BFloat16: true, CheckEvery: 1}, func(b *gomlx.Backend) {
		got := must(runSteps(b, o, 7, 5))
		assert.InDeltaSlice(t, want.weights(), got.weights(), 2e-3)
		assert.NotEqual(t, want.weights(), got.weights())
		assert.InDelta(t, want.metrics[0][0], got.metrics[0][0], 1e-6, "the loss is not rounded")
	}))
}

func TestQuantized(t *testing.T) {
	// A message of the usual network is too short to be quantized.
	wide := network(func(scope *model.Scope, x *Node) *Node { return Tanh(dense(scope, "wide", x, 300)) })

	for name, o := range map[string]options{
		"float32": {model: inFloat32(wide), optimizer: sgd},
		"float64": {model: wide, optimizer: sgd},
	} {
		want := reference(o, 7, 5)

		// Unlike newCluster, this one uses TCP. Ranks that share memory do not quantize.
		cluster := allreducetest.NewCluster(t, allreducetest.Timeout(5*time.Minute))
		cluster.Run(3, onBackend(ddp.Config{Quantized: true, CheckEvery: 1}, func(b *gomlx.Backend) {
			got := must(runSteps(b, o, 7, 5))
			assert.InDelta(t, want.metrics[0][0], got.metrics[0][0], 1e-5, "%s: the loss is not rounded", name)

			largest := distance(want.variables(), got.variables())
			assert.Greater(t, largest, 1e-5, name)
			assert.Less(t, largest, 1e-2, name)
		}))
	}
}
