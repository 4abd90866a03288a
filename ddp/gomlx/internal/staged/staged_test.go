package staged_test

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	_ "github.com/gomlx/compute/gobackend"
	"github.com/gomlx/compute/shapes"
	_ "github.com/gomlx/go-xla/compute/xla"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/partition"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/staged"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
)

var programs = flag.Int("programs", 0, "the number of random programs; the default takes a few seconds")

var backendConfig = cmp.Or(os.Getenv(compute.ConfigEnvVar), "go:ops_sequential")

var onXLA = strings.HasPrefix(backendConfig, "xla")

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

func newBackend(t *testing.T) compute.Backend {
	backend := must(compute.NewWithConfig(backendConfig))
	t.Cleanup(backend.Finalize)
	return backend
}

// A recorder is a backend that records one graph.
type recorder struct {
	compute.Backend
	builder *builder
}

func (r *recorder) Capabilities() compute.Capabilities {
	return record.Restrict(r.Backend.Capabilities())
}

func (r *recorder) Builder(name string) compute.Builder {
	inner := record.NewBuilder(r.Backend.Builder(name))
	r.builder = &builder{Builder: inner, main: function{Function: inner.Graph()}}
	return r.builder
}

// A builder gives access to what GoMLX's graphs do not export.
type builder struct {
	*record.Builder
	main       function
	executable compute.Executable
}

func (b *builder) Main() compute.Function { return &b.main }

func (b *builder) Compile() (_ compute.Executable, err error) {
	b.executable, err = b.Builder.Compile()
	return b.executable, err
}

type function struct {
	*record.Function
	nextIdentity func(compute.Value) compute.Value // replaces the operation once
}

func (f *function) Identity(x compute.Value) (compute.Value, error) {
	replacement := f.nextIdentity
	if replacement == nil {
		return f.Function.Identity(x)
	}

	f.nextIdentity = nil
	return replacement(x), nil
}

// apply returns a node without a gradient for the result of op, which calls the backend directly.
func apply(x *graph.Node, op func(f compute.Function, x compute.Value) (compute.Value, error)) *graph.Node {
	f := &x.Graph().Backend().(*recorder).builder.main
	f.nextIdentity = func(x compute.Value) compute.Value { return must(op(f.Function, x)) }
	return graph.StopGradient(graph.Identity(x))
}

// valueOf returns the backend's value of a node.
func valueOf(node *graph.Node) (v compute.Value) {
	apply(node, func(_ compute.Function, x compute.Value) (compute.Value, error) {
		v = x
		return x, nil
	})
	return v
}

// A program is a graph with random data for its parameters.
type program struct {
	*rand.Rand
	g        *graph.Graph
	recorder *recorder
	target   *partition.Target
	rows     int

	// By parameter.
	nodes  []*graph.Node
	data   [][]float64
	perRow []int
}

func newProgram(random *rand.Rand, backend compute.Backend, rows int) *program {
	r := &recorder{Backend: backend}
	return &program{Rand: random, g: graph.NewGraph(r, "test"), recorder: r, target: partition.NewTarget(backend, 0), rows: rows}
}

// weight adds a parameter that is the same on all ranks.
func (p *program) weight(dims ...int) *graph.Node {
	x := graph.Parameter(p.g, fmt.Sprint("p", len(p.nodes)), shapes.Make(dtypes.Float64, dims...))
	data := make([]float64, x.Shape().Size())
	for i := range data {
		data[i] = 2*p.Float64() - 1
	}

	p.nodes = append(p.nodes, x)
	p.data = append(p.data, data)
	p.perRow = append(p.perRow, 0)
	return x
}

// input adds a parameter whose first dimension is a multiple of the rows.
func (p *program) input(dims ...int) *graph.Node {
	x := p.weight(dims...)
	p.perRow[len(p.perRow)-1] = dims[0] / p.rows
	return x
}

// buffers returns the parameters for the rows [first, end).
func (p *program) buffers(first, end int) []compute.Buffer {
	buffers := make([]compute.Buffer, len(p.nodes))
	for i, x := range p.nodes {
		shape, data := x.Shape().Clone(), p.data[i]
		if p.perRow[i] > 0 {
			if first == end {
				continue
			}
			rowSize := len(data) / p.rows
			data = data[first*rowSize : end*rowSize]
			shape.Dimensions[0] = p.perRow[i] * (end - first)
		}
		buffers[i] = must(p.recorder.BufferFromFlatData(0, data, shape))
	}
	return buffers
}

func floats(buffers []compute.Buffer) (all [][]float64) {
	for _, buffer := range buffers {
		shape := must(buffer.Shape())
		flat := dtypes.MakeAnySlice(shape.DType, shape.Size())
		if shape.Size() > 0 {
			must(0, buffer.ToFlatData(flat))
		}

		var values []float64
		for _, x := range reflect.ValueOf(flat).Seq2() {
			values = append(values, shapes.ConvertTo[float64](x.Interface()))
		}
		all = append(all, values)
	}
	return all
}

// runUndivided compiles the graph and returns its results.
func (p *program) runUndivided(results ...*graph.Node) [][]float64 {
	must(0, p.g.Compile(results...))
	return floats(must(p.recorder.builder.executable.Execute(p.buffers(0, p.rows), make([]bool, len(p.nodes)), 0)))
}

// randomParts divides the rows among 2 to 4 ranks, some of which may have none.
func (p *program) randomParts() []partition.Part {
	ends := []int{p.rows}
	for range 1 + p.IntN(3) {
		ends = append(ends, 1+p.IntN(p.rows))
	}
	slices.Sort(ends)
	count := len(slices.Compact(slices.Clone(ends)))

	var parts []partition.Part
	first, index := 0, 0
	for _, end := range ends {
		parts = append(parts, partition.Part{Rows: p.rows, First: first, End: end, Index: index, Count: count})
		if end > first {
			index++
		}
		first = end
	}
	return parts
}

// divide returns the program of a part.
func (p *program) divide(part partition.Part) (*partition.Program, error) {
	return partition.Split(p.recorder.builder.Graph(), p.perRow, part, p.target)
}

// assertNoRepeats checks that divided computes no value twice, which could round it in two ways.
// The operations below are those that dividing never adds.
func assertNoRepeats(t *testing.T, original, divided *record.Function) {
	t.Helper()
	count := func(f *record.Function, name string) int {
		return len(slices.DeleteFunc(f.Live(), func(o *record.Op) bool { return o.Name != name }))
	}
	for _, name := range []string{"DotGeneral", "Mul", "Div", "Exp", "Tanh", "Sin", "Cos", "Sqrt"} {
		assert.LessOrEqual(t, count(divided, name), count(original, name), name)
	}
}

// assertDivided checks that all ranks get the wanted results, with the same bits.
func (p *program) assertDivided(t *testing.T, parts []partition.Part, want [][]float64) {
	t.Helper()
	bucketBytes := 1 << p.IntN(14)
	someGPU := p.IntN(4) == 0 // the ranks then use the layout for GPUs, although they have none
	var plans []*staged.Plan
	for _, part := range parts {
		divided, err := p.divide(part)
		require.NoError(t, err)
		assertNoRepeats(t, p.recorder.builder.Graph(), divided.Function)

		config := staged.Config{Idle: part.First == part.End, SomeGPU: someGPU, BucketBytes: bucketBytes}
		plan, err := staged.Compile(p.recorder.Backend, divided, config)
		require.NoError(t, err)
		defer plan.Finalize()
		plans = append(plans, plan)
	}

	got := make([][][]float64, len(parts))
	allreducetest.Run(t, len(parts), func(ctx context.Context, g *allreduce.Group) error {
		rank := g.Rank()
		parameters := p.buffers(parts[rank].First, parts[rank].End)

		// The second run shows whether the first has overwritten a parameter or a constant.
		for range 2 {
			run := plans[rank].Start(parameters, 0)
			if err := run.Sum(ctx, g); err != nil {
				return err
			}
			results, err := run.Finish(nil)
			if err != nil {
				return err
			}
			got[rank] = floats(results)
			run.Close()
		}
		return nil
	}, allreducetest.InProcess())

	for i, values := range want {
		tolerance := 1e-6 // chains of steps amplify rounding errors to about 1e-9
		for _, x := range values {
			tolerance = max(tolerance, 1e-6*math.Abs(x))
		}
		require.InDeltaSlice(t, values, got[0][i], tolerance, "result %d with parts %v", i, parts)
	}
	for _, results := range got[1:] {
		require.Equal(t, got[0], results)
	}
}

// noFusion makes XLA compute each value once. Its fusion may compute one twice and round it in two ways. The gradient of
// a maximum compares such copies for equality, so it is then wrong, whether the program is divided or not.
const noFusion = "--xla_disable_hlo_passes=fusion"

var usesFusion = onXLA && !strings.Contains(os.Getenv("XLA_FLAGS"), noFusion)

// hasExtremum reports whether f may compute a maximum or a minimum.
func hasExtremum(f *record.Function) bool {
	return slices.ContainsFunc(f.Live(), func(o *record.Op) bool {
		return strings.Contains(o.Name, "Max") || strings.Contains(o.Name, "Min") || o.Name == "ReduceWindow"
	})
}

// runWithoutFusion runs the subtest t in a new process, because XLA reads its flags only once.
func runWithoutFusion(t *testing.T) {
	run := "-test.run=^" + strings.ReplaceAll(t.Name(), "/", "$/^") + "$"
	cmd := exec.CommandContext(t.Context(), must(os.Executable()), "-test.v", run, fmt.Sprint("-programs=", *programs))
	cmd.Env = append(os.Environ(), "XLA_FLAGS="+os.Getenv("XLA_FLAGS")+" "+noFusion)
	cmd.Stdout = t.Output()
	cmd.Stderr = cmd.Stdout
	require.NoError(t, cmd.Run())
}

// TestRandomPrograms checks that a program and its gradient give the same results on several ranks as
// on one, unless the program mixes rows and is rejected.
func TestRandomPrograms(t *testing.T) {
	random := testenv.Rand(t)
	backend := newBackend(t)

	n := 150
	if onXLA {
		n = 3
	}
	n = cmp.Or(*programs, n)

	var invalid, rejected int
	for i := range n {
		// Each program has its own generator, so that -run can select it.
		own := rand.New(rand.NewPCG(random.Uint64(), 0))
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			r := &generator{program: newProgram(own, backend, 2+own.IntN(5)), mayMix: i%2 == 1}
			defer r.g.Finalize()
			defer func() {
				if t.Failed() {
					t.Logf("%d rows:\n%s", r.rows, strings.Join(r.log, "\n"))
				}
			}()

			var want [][]float64
			if err := try(func() { want = r.runUndivided(r.generate()...) }); err != nil {
				t.Logf("GoMLX cannot run this program: %.200v", err)
				invalid++
				return
			}

			parts := r.randomParts()
			divided, err := r.divide(parts[0])
			if _, mixes := errors.AsType[*partition.MixError](err); mixes && r.mixed {
				rejected++
				return
			}
			require.NoError(t, err)

			gathers := slices.ContainsFunc(divided.Sums, func(term partition.Term) bool { return term.Exact })
			require.False(t, gathers && !r.mixed && !r.gathered, "a program of sums gathers a value")

			if usesFusion && hasExtremum(r.recorder.builder.Graph()) {
				runWithoutFusion(t)
				return
			}
			r.assertDivided(t, parts, want)
		})
	}

	t.Logf("of %d programs, %d are invalid and %d are rejected", n, invalid, rejected)
	require.LessOrEqual(t, invalid, 8+n/4)
}

// Bitcast adds an axis of four bytes, which later meets the four rows.
func TestRowsInAxisOfBitcast(t *testing.T) {
	p := newProgram(testenv.Rand(t), newBackend(t), 4)
	words := graph.ConvertDType(graph.MulScalar(p.weight(3), 1e9), dtypes.Int32)
	bytes := graph.ConvertDType(graph.Bitcast(words, dtypes.Uint8), dtypes.Float64)

	want := p.runUndivided(graph.MatMul(bytes, p.input(4, 2)))
	p.assertDivided(t, []partition.Part{{Rows: 4, End: 1, Count: 2}, {Rows: 4, First: 1, End: 4, Index: 1, Count: 2}}, want)
}

// These operations mix the two rows, although their shapes are those of operations that do not.
func TestMixingThatKeepsShapes(t *testing.T) {
	backend := newBackend(t)
	twice := func(x *graph.Node) *graph.Node { return graph.Concatenate([]*graph.Node{x, x}, 0) }

	for name, f := range map[string]func(x *graph.Node) *graph.Node{
		"shifted slice": func(x *graph.Node) *graph.Node { return graph.Slice(twice(x), graph.AxisRange(1, 3)) },
		"strided slice": func(x *graph.Node) *graph.Node { return graph.Slice(twice(x), graph.AxisRange().Stride(2)) },
		"shifted by padding": func(x *graph.Node) *graph.Node {
			return graph.Pad(x, graph.ScalarZero(x.Graph(), x.DType()), compute.PadAxis{Start: 1, End: 1})
		},
		"stride that cancels a dilation": func(x *graph.Node) *graph.Node {
			ones := []int{1, 1}
			return apply(x, func(f compute.Function, x compute.Value) (compute.Value, error) {
				return f.ReduceWindow(x, compute.ReduceOpSum, ones, []int{2, 1}, []int{3, 1}, ones, make([][2]int, 2))
			})
		},
		"indices that count on past the rows": func(x *graph.Node) *graph.Node {
			return graph.Gather(x, graph.Reshape(graph.Iota(x.Graph(), shapes.Make(dtypes.Int32, 6), 0), 3, 2, 1))
		},
	} {
		p := newProgram(testenv.Rand(t), backend, 2)
		y := f(p.input(2, 3))
		recorded := p.recorder.builder.Graph()
		require.NoError(t, recorded.Return([]compute.Value{valueOf(y)}, nil), name)

		_, err := p.divide(partition.Part{Rows: 2, End: 1, Count: 2})
		assert.ErrorAs(t, err, new(*partition.MixError), name)
	}
}

// try returns the panic with which GoMLX reports an error.
func try(f func()) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%v", cause)
		}
	}()
	f()
	return nil
}
