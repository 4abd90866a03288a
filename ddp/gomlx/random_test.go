package gomlx_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/ml/layers"
	"github.com/gomlx/gomlx/ml/layers/attention"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/ddp/gomlx"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
)

// generators have states of two, three and five words. XLA has only Philox, so GoMLX decomposes the others.
var generators = []compute.RNGAlgorithm{compute.RNGSplitMix64, compute.RNGPhilox, compute.RNGChaCha8}

func uniformLike(scope *model.Scope, algorithm compute.RNGAlgorithm, x *graph.Node) *graph.Node {
	scope.Store().SetRNGAlgorithm(algorithm)
	defer scope.Store().SetRNGAlgorithm(compute.RNGDefault)
	return scope.RandomUniform(x.Graph(), x.Shape())
}

// Evaluations on rank 0 advance all its generators.
func TestSeveralGenerators(t *testing.T) {
	skipOnXLA(t)
	run := func(backend compute.Backend) *program {
		p := newProgram(backend, middle(func(scope *model.Scope, x *graph.Node) *graph.Node {
			for _, algorithm := range generators {
				x = graph.Add(x, uniformLike(scope, algorithm, x))
			}
			return x
		}))
		if p.ringo == nil || p.ringo.Job().Rank() == 0 {
			p.afterStep(func() { must(p.Trainer.Eval(samples{batch: 3, end: 3})) })
		}
		must(p.RunSteps(p.shard(samples{batch: 4}), 3))
		return p
	}

	want := run(plainBackend())
	onRanks(t, 2, func(b *gomlx.Backend) { assertSame(t, want, run(b), tolerance) })
}

// No number may occur twice, whether on another rank, at another position or in another step.
func TestKeepLocalWithEachGenerator(t *testing.T) {
	for _, algorithm := range generators[:byBackend(3, 2)] {
		o := middle(func(scope *model.Scope, x *graph.Node) *graph.Node {
			v := scope.VariableWithValue("drawn", make([]float64, 8)).SetTrainable(false)
			v.SetNodeValue(uniformLike(scope, algorithm, v.NodeValue(x)))
			return x
		})
		o.keepLocal = true
		draw := func(backend compute.Backend) (drawn []float64) {
			p := newProgram(backend, o)
			p.afterStep(func() { drawn = append(drawn, p.variables()["/middle/drawn"]...) })
			must(p.RunSteps(p.shard(samples{batch: 4}), 2))
			return drawn
		}

		first := draw(plainBackend()) // as on rank 0
		onRanks(t, 2, func(b *gomlx.Backend) {
			all := slices.Clone(first)
			for i, mean := range draw(b) {
				all = append(all, 2*mean-first[i])
			}

			slices.Sort(all)
			assert.Len(t, slices.CompactFunc(all, func(x, y float64) bool { return max(x-y, y-x) < tolerance }), 32, algorithm)
		})
	}
}

// Each rank draws only the numbers of its rows, which must be those that one process has there.
func TestRandomLayers(t *testing.T) {
	random := testenv.Rand(t)
	for range byBackend(5, 1) {
		width := 1 + random.IntN(9)
		batch := 2 + random.IntN(8)
		ranks := 2 + random.IntN(byBackend(4, 2))

		o := middle(func(scope *model.Scope, x *graph.Node) *graph.Node {
			g := x.Graph()
			rate := graph.Const(g, 0.3)
			x = graph.Reshape(dense(scope, "wide", x, 3*width), rows(x), 3, width)
			x = graph.Add(x, scope.RandomNormal(g, x.Shape()))
			x = graph.Add(x, layers.DropPath(scope, x, rate))
			x = graph.Add(x, attention.SelfAttention(scope, x, 1, width).WithDropout(rate).Done())

			shift := scope.RandomIntN(g, int32(3), shapes.Make(dtypes.Int32, rows(x), 1, 1))
			x = graph.Add(x, graph.ConvertDType(shift, x.DType()))
			scale := scope.RandomUniform(g, shapes.Make(dtypes.BFloat16, rows(x), 1, width))
			x = graph.Mul(x, graph.ConvertDType(scale, x.DType()))
			return layers.DropoutStatic(scope, graph.Reshape(x, -1, width), 0.3)
		})
		o.optimizer = sgd

		t.Run(fmt.Sprintf("width %d, %d rows, %d ranks", width, batch, ranks), func(t *testing.T) {
			want := reference(o, batch, 3)
			onRanks(t, ranks, func(b *gomlx.Backend) { assertSame(t, want, must(runSteps(b, o, batch, 3)), tolerance) })
		})
	}
}
