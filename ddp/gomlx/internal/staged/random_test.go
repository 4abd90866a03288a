package staged_test

import (
	"fmt"
	"math"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
	. "github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/ml/layers"
	"github.com/gomlx/gomlx/ml/layers/attention"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/partition"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
)

// residue returns small numbers that depend on all bits of x, so that a tolerance hides no difference.
func residue(x *Node) *Node {
	return ConvertDType(Mod(ConvertDType(x, dtypes.Uint64), Const(x.Graph(), uint64(65521))), dtypes.Float64)
}

// drawn returns the number of random elements that f draws.
func drawn(f *record.Function) (n int) {
	for _, o := range f.Live() {
		if o.Name == "RNGBitGenerator" {
			n += o.Outputs[1].Shape.Size()
		}
	}
	return n
}

// The ranks must get the bits and the next state of one process, whether or not they skip ahead.
func TestRandomBits(t *testing.T) {
	random := testenv.Rand(t)
	backend := newBackend(t)

	algorithms := []RNGAlgorithm{RNGPhilox, RNGThreeFry, RNGSplitMix64, RNGChaCha8, RNGPCG}
	types := []dtypes.DType{dtypes.Uint32, dtypes.Uint64, dtypes.Uint8, dtypes.Uint16}
	repeats := 3
	if onXLA {
		algorithms = algorithms[:2] // it has no others
		types = types[:2]
		repeats = 1
	}
	repeats = max(repeats, *programs)

	check := func(t *testing.T, algorithm RNGAlgorithm, dtype dtypes.DType) {
		p := newProgram(random, backend, 2+random.IntN(8))
		defer p.g.Finalize()

		// The first word of the counter wraps around somewhere in the draws, or after them.
		words := make([]uint64, algorithm.StateShape().Size())
		for i := range words {
			words[i] = math.MaxUint64 - p.Uint64N(1<<p.IntN(12))
		}
		state := Const(p.g, words)

		// A rank needs one range of the first draw, and several of the second.
		var results []*Node
		for _, outer := range []int{1, 2 + p.IntN(4)} {
			x := p.input(p.rows*(1+p.IntN(2)), outer, 1+p.IntN(1<<p.IntN(12)))
			x = Transpose(x, 0, 1)

			var bits *Node
			state, bits = RNGBitGenerator(algorithm, state, shapes.Make(dtype, x.Shape().Dimensions...))
			results = append(results, Add(x, residue(bits)), residue(state))
		}

		want := p.runUndivided(results...)
		p.assertDivided(t, p.randomParts(), want)
	}

	for _, algorithm := range algorithms {
		for _, dtype := range types {
			t.Run(fmt.Sprint(algorithm, "/", dtype), func(t *testing.T) {
				for range repeats {
					check(t, algorithm, dtype)
				}
			})
		}
	}
}

// A noisyLayer applies random numbers to x, which is [rows, 3, 5].
type noisyLayer func(scope *model.Scope, x *Node) *Node

func dropout(scope *model.Scope, x *Node) *Node { return layers.DropoutStatic(scope, x, 0.3) }

var noisyLayers = map[string]noisyLayer{
	"dropout": dropout,
	"uniform": func(scope *model.Scope, x *Node) *Node { return Mul(x, scope.RandomUniform(x.Graph(), x.Shape())) },
	"normal":  func(scope *model.Scope, x *Node) *Node { return Mul(x, scope.RandomNormal(x.Graph(), x.Shape())) },
	"Bernoulli": func(scope *model.Scope, x *Node) *Node {
		return Mul(x, scope.RandomBernoulli(Const(x.Graph(), 0.5), x.Shape()))
	},
	"integers": func(scope *model.Scope, x *Node) *Node {
		steps := scope.RandomIntN(x.Graph(), int32(10), shapes.Make(dtypes.Int32, x.Shape().Dim(0), 3))
		return Mul(x, layers.Embedding(scope, steps, x.DType(), 10, 5))
	},
	"DropPath": func(scope *model.Scope, x *Node) *Node { return layers.DropPath(scope, x, Const(x.Graph(), 0.3)) },
	"attention": func(scope *model.Scope, x *Node) *Node {
		return attention.SelfAttention(scope, x, 2, 2).WithDropout(Const(x.Graph(), float32(0.3))).Done()
	},
	"flattened rows": func(scope *model.Scope, x *Node) *Node { return dropout(scope, Reshape(x, -1, 5)) },
	"flat draw": func(scope *model.Scope, x *Node) *Node {
		noise := scope.RandomNormal(x.Graph(), shapes.Make(x.DType(), x.Shape().Size()))
		return Mul(x, Reshape(noise, x.Shape().Dimensions...))
	},
	"two batches": func(scope *model.Scope, x *Node) *Node { return dropout(scope, Concatenate([]*Node{x, x}, 0)) },
}

// No other dimension in the tests is a multiple of these primes.
const allRows, ownRows = 101, 13

// divideLayer returns the graph of a loss and its gradient, and the program of a rank with ownRows.
func divideLayer(backend compute.Backend, store *model.Store, l noisyLayer, dtype dtypes.DType) (whole, divided *record.Function) {
	r := &recorder{Backend: backend}
	exec := model.MustNewExec(r, store, func(scope *model.Scope, x *Node) []*Node {
		whole = r.builder.Graph()
		scope.Store().SetTraining(x.Graph(), true)
		weight := scope.VariableWithValue("weight", 0.5).NodeValue(x)
		y := l(scope, ConvertDType(Mul(x, weight), dtype))
		loss := ReduceAllMean(Square(ConvertDType(y, dtypes.Float64)))
		return append(Gradient(loss, weight), loss)
	})
	defer exec.Finalize()
	must(exec.Compile(shapes.Make(dtypes.Float64, allRows, 3, 5)))

	part := partition.Part{Rows: allRows, First: 7, End: 7 + ownRows, Index: 1, Count: 3}
	return whole, must(partition.Split(whole, []int{1}, part, partition.NewTarget(backend, 0))).Function
}

// assertOwnRows checks that a rank draws little more than its share, and computes nothing for all rows.
func assertOwnRows(t *testing.T, whole, divided *record.Function) {
	t.Helper()
	const beforeFirstRow = 15 // a draw starts with a block, which has up to 16 elements
	assert.Positive(t, drawn(divided))
	assert.LessOrEqual(t, drawn(divided), drawn(whole)/allRows*ownRows+beforeFirstRow)

	for _, o := range divided.Live() {
		for _, v := range o.Outputs {
			assert.NotZero(t, v.Shape.Size()%allRows, "%s has the shape %v", o.Name, v.Shape)
		}
	}
}

func TestLayersDrawOwnRows(t *testing.T) {
	backend := newBackend(t)
	types := []dtypes.DType{dtypes.Float32, dtypes.Float64, dtypes.BFloat16}
	if onXLA {
		types = types[:1]
	}

	for name, l := range noisyLayers {
		for _, dtype := range types {
			t.Run(fmt.Sprint(name, "/", dtype), func(t *testing.T) {
				whole, divided := divideLayer(backend, model.NewStore(), l, dtype)
				assertOwnRows(t, whole, divided)
			})
		}
	}
}

// A generator that fails its probe still gives the right results, so only this test would notice.
func TestGeneratorsThatSkipAhead(t *testing.T) {
	backend := newBackend(t)
	algorithms := []RNGAlgorithm{RNGPhilox, RNGThreeFry, RNGSplitMix64, RNGChaCha8}
	if onXLA {
		algorithms = algorithms[:2]
	}

	for _, algorithm := range algorithms {
		for _, dtype := range []dtypes.DType{dtypes.Float32, dtypes.Float64} {
			t.Run(fmt.Sprint(algorithm, "/", dtype), func(t *testing.T) {
				store := model.NewStore().WithRNGAlgorithm(algorithm)
				whole, divided := divideLayer(backend, store, noisyLayers["uniform"], dtype)

				layoutDependsOnShape := onXLA && algorithm == RNGThreeFry && dtype == dtypes.Float32
				if layoutDependsOnShape {
					assert.Equal(t, drawn(whole), drawn(divided))
				} else {
					assertOwnRows(t, whole, divided)
				}
			})
		}
	}
}
