package partition

import (
	"cmp"
	"slices"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// Split returns the program that computes the results of g from one part of the batch.
//
// Parameter i of g has perRow[i] elements per row along its first axis, and is the same on all ranks if
// that is 0 or missing. If g cannot be divided, the error is a [MixError], for every part.
func Split(g *record.Function, perRow []int, part Part, target *Target) (*Program, error) {
	a, err := analyze(g, part.Rows, perRow)
	if err != nil {
		return nil, err
	}

	l := &lowering{
		emitter:  newEmitter(g, part, target),
		analysis: a,
		values:   map[form]compute.Value{},
		terms:    map[*record.Value]compute.Value{},
	}
	for i, v := range g.Parameters {
		own := parameterLayout(perRow, i)
		l.values[form{v, own}] = l.Check(l.F.Parameter(v.Name, l.localShape(v, own), nil))
	}

	var results []compute.Value
	for _, v := range g.Results {
		results = append(results, l.value(v, whole))
	}

	// All ranks must send their sums in the same order, but they may have added the operations to g in different
	// orders. Depth and Hash do not depend on that. Sorting by Depth also puts the gradients in the order of the
	// backward pass.
	slices.SortStableFunc(l.program.Sums, func(x, y Term) int {
		return cmp.Or(cmp.Compare(x.origin.Depth, y.origin.Depth), cmp.Compare(x.origin.Hash, y.origin.Hash))
	})
	return l.finish(results)
}

// An emitter builds a Program.
type emitter struct {
	record.Expr
	program *Program
	part    Part
	target  *Target
}

func newEmitter(g *record.Function, part Part, target *Target) *emitter {
	// A rank without rows computes no terms and sends zeros. It needs only the structure of the program, which is
	// the same for all parts, so build the program for the first row.
	if part.First == part.End {
		part = Part{Rows: part.Rows, First: 0, End: 1, Index: 0, Count: part.Count}
	}

	// The backend's builder only checks the new operations, and is not compiled.
	f := record.NewBuilder(target.backend.Builder(g.Builder().Name())).Graph()
	return &emitter{Expr: record.Expr{F: f}, program: &Program{Function: f}, part: part, target: target}
}

// Values of Term.Exact.
const (
	exactSum     = true
	roundableSum = false
)

// sum adds x, which has the type of origin, over the ranks.
func (e *emitter) sum(x compute.Value, origin *record.Value, exact bool) compute.Value {
	dtype := origin.Shape.DType
	total := e.Mark(Sum, e.Convert(x, summableType(dtype)))
	if e.Err != nil {
		return nil
	}

	e.program.Sums = append(e.program.Sums, Term{Op: total.(*record.Value).Op, Exact: exact, origin: origin})
	return e.Convert(total, dtype)
}

// summableType returns the type in which values of dtype are summed over the ranks. Each type needs its own
// AllReduce, so most types are widened to float32 or int64.
func summableType(dtype dtypes.DType) dtypes.DType {
	switch {
	case dtype == dtypes.Float64 || dtype.IsComplex():
		return dtype
	case dtype.IsFloat():
		return dtypes.Float32
	}
	return dtypes.Int64
}

// once returns x on the first rank and zeros on the others, so that a sum over the ranks counts x once. It
// selects with Where instead of returning plain zeros, so that the result depends on x in every rank's graph.
// The dependencies between sums must be the same on all ranks.
func (e *emitter) once(x compute.Value, shape shapes.Shape) compute.Value {
	if e.Err != nil {
		return nil
	}
	isFirst := e.Check(e.F.Constant([]bool{e.part.Index == 0}))
	zeros := e.zeros(shape)
	if e.Err != nil {
		return nil
	}
	return e.Check(e.F.Where(isFirst, x, zeros))
}

func (e *emitter) zeros(shape shapes.Shape) compute.Value {
	return e.Broadcast(e.Scalar(shape.DType, 0), shape)
}

func (e *emitter) finish(results []compute.Value) (*Program, error) {
	if e.Err != nil {
		return nil, e.Err
	}
	for _, v := range results {
		e.program.Results = append(e.program.Results, v.(*record.Value))
	}
	return e.program, nil
}

// A lowering builds a rank's Program from the analysis of a graph. It starts from the results, and builds each
// value on demand, in the layout that its user needs: whole, or only this rank's rows.
type lowering struct {
	*emitter
	*analysis
	values map[form]compute.Value
	terms  map[*record.Value]compute.Value // this rank's term of each partial value
}

// value returns v in the given layout.
func (l *lowering) value(v *record.Value, want layout) compute.Value {
	key := form{v, want}
	if _, found := l.values[key]; found {
		return l.values[key]
	}
	if isEmpty(v) {
		return l.zeros(l.localShape(v, want))
	}

	// The first two cases compute the wanted layout directly. If that is not possible, the third cuts this rank's
	// rows from the whole value. The remaining cases build the whole value.
	own := l.layouts[v]
	switch s := l.splitFor(v, want); {
	case s != nil:
		for i, output := range l.applySplit(v.Op, s) {
			l.values[form{v.Op.Outputs[i], s.layouts[len(v.Op.Inputs)+i]}] = output
		}
	case l.canSkipTo(v, want):
		l.values[key] = l.skipTo(v, want)
	case want != whole:
		l.values[key] = l.cut(l.value(v, whole), v, want)
	case own != whole:
		l.values[key] = l.gather(l.value(v, own), v, own)
	case l.partial[v] != "":
		l.values[key] = l.combine(v)
	case readsOnlyShape(v.Op): // zeros of the same shape spare the ranks from gathering the input
		l.values[key] = l.Apply(v.Op, []compute.Value{l.zeros(v.Op.Inputs[0].Shape)})[0]
	default:
		var inputs []compute.Value
		for _, input := range v.Op.Inputs {
			inputs = append(inputs, l.value(input, whole))
		}
		for i, output := range l.Apply(v.Op, inputs) {
			l.values[form{v.Op.Outputs[i], whole}] = output
		}
	}
	return l.values[key]
}

// splitFor returns the split of v's operation that produces it in a layout other than whole, if any.
func (l *lowering) splitFor(v *record.Value, want layout) *split {
	if want != whole && want == l.layouts[v] {
		return l.splits[v.Op]
	}
	return l.narrowed[form{v, want}]
}

// applySplit runs o on this rank's rows.
func (l *lowering) applySplit(o *record.Op, s *split) []compute.Value {
	inputs := make([]compute.Value, len(o.Inputs))
	for i, v := range o.Inputs {
		inputs[i] = l.value(v, s.layouts[i])
	}

	// Each rank adds its updates to the operand, which the sum over the ranks must count only once.
	if o.Name == "ScatterSum" && s.reduction != "" {
		inputs[0] = l.once(inputs[0], o.Inputs[0].Shape)
	}
	if s.rowColumn != none {
		inputs[1] = l.renumberRows(o, s, inputs[1])
	}
	return l.Apply(l.resize(o, s), inputs)
}

// renumberRows makes the row numbers in the indices of a Gather or Scatter count from this rank's first.
func (l *lowering) renumberRows(o *record.Op, s *split, indices compute.Value) compute.Value {
	shape := l.localShape(o.Inputs[1], s.layouts[1])
	offset := l.Scalar(shape.DType, float64(l.part.First*s.layouts[0].inner))

	// If the indices are vectors, only the column of the row numbers changes.
	if axis := vectorAxisOf(o); axis < shape.Rank() {
		laterColumns := shape.Dimensions[axis] - 1 - s.rowColumn
		vector := l.Pad(l.Reshape(offset, 1), 0, s.rowColumn, laterColumns)
		offset = l.Broadcast(vector, shape, axis)
	}
	return l.Binary(compute.Function.Sub, indices, offset)
}

// resize returns o with the attributes that depend on the number of rows adjusted to this rank's.
func (l *lowering) resize(o *record.Op, s *split) *record.Op {
	input := s.layouts[0]
	output := l.localShape(o.Outputs[0], s.layouts[len(o.Inputs)])

	switch o.Name {
	case "Iota":
		return iotaShape.with(o, output)
	case "BroadcastInDim":
		return broadcastShape.with(o, output)
	case "Reshape":
		return reshapeDimensions.with(o, output.Dimensions)
	case "DynamicSlice":
		return dynamicSliceSizes.with(o, output.Dimensions)
	case "Slice":
		o = l.resizeElement(o, sliceStarts, input.axis)
		return l.resizeElement(o, sliceLimits, input.axis)
	case "Gather":
		if input != whole && s.rowColumn == none { // each window spans all rows
			return l.resizeElement(o, gatherSizes, input.axis)
		}
	case "Pad":
		padding := slices.Clone(padAxes.of(o))
		if input.axis < len(padding) {
			padding[input.axis].Start = l.local(padding[input.axis].Start)
			padding[input.axis].End = l.local(padding[input.axis].End)
		}
		return padAxes.with(o, padding)
	}
	return o
}

// resizeElement returns a copy of o in which element axis of the list argument arg is converted by l.local.
func (l *lowering) resizeElement(o *record.Op, arg argument[[]int], axis int) *record.Op {
	list := slices.Clone(arg.of(o))
	list[axis] = l.local(list[axis])
	return arg.with(o, list)
}

// local scales n, a multiple of the number of rows in the batch, to this rank's number of rows. If the rank has
// 4 of 16 rows, local(32) is 8.
func (l *lowering) local(n int) int { return n / l.rows * (l.part.End - l.part.First) }

func (l *lowering) localShape(v *record.Value, in layout) shapes.Shape {
	shape := v.Shape.Clone()
	if in != whole {
		shape.Dimensions[in.axis] = l.local(shape.Dimensions[in.axis])
	}
	return shape
}

// byRow reshapes x, which holds the given number of rows of v, so that axis 1 has one element per row.
func (l *lowering) byRow(x compute.Value, v *record.Value, in layout, rows int) compute.Value {
	dims := v.Shape.Dimensions
	return l.Reshape(x, product(dims[:in.axis])*in.outer, rows, in.inner*product(dims[in.axis+1:]))
}

// cut returns this rank's rows of x, which is all of v.
func (l *lowering) cut(x compute.Value, v *record.Value, to layout) compute.Value {
	rows := l.Slice(l.byRow(x, v, to, l.rows), 1, l.part.First, l.part.End)
	return l.Reshape(rows, l.localShape(v, to).Dimensions...)
}

// gather returns all of v, given x, which holds this rank's rows. Each rank fills the rows of the others with
// zeros, and a sum over the ranks assembles the value.
func (l *lowering) gather(x compute.Value, v *record.Value, from layout) compute.Value {
	rows := l.byRow(x, v, from, l.part.End-l.part.First)
	padded := l.Pad(rows, 1, l.part.First, l.rows-l.part.End)
	return l.Reshape(l.sum(padded, v, exactSum), v.Shape.Dimensions...)
}

// combine returns the partial value v as a whole one.
func (l *lowering) combine(v *record.Value) compute.Value {
	reduction := l.partial[v]
	if reduction == "ReduceSum" {
		return l.sum(l.term(v), v, roundableSum)
	}

	// Other reductions are rare and small. Gather the terms, and reduce them on each rank.
	stacked := l.Reshape(l.term(v), append([]int{1}, v.Shape.Dimensions...)...)
	padded := l.Pad(stacked, 0, l.part.Index, l.part.Count-1-l.part.Index)
	return l.Reduce(reductions[reduction], l.sum(padded, v, exactSum), 0)
}

// term returns this rank's term of the partial value v. Reducing the terms of all ranks gives v.
func (l *lowering) term(v *record.Value) compute.Value {
	if x, found := l.terms[v]; found {
		return x
	}

	var x compute.Value
	if s := l.splits[v.Op]; s != nil {
		x = l.applySplit(v.Op, s)[0]
	} else { // a linear operation on the terms of its inputs; see postponeSums
		var inputs []compute.Value
		for _, input := range v.Op.Inputs {
			if l.partial[input] == "ReduceSum" {
				inputs = append(inputs, l.term(input))
			} else {
				inputs = append(inputs, l.once(l.value(input, whole), input.Shape))
			}
		}
		x = l.Apply(v.Op, inputs)[0]
	}

	l.terms[v] = x
	return x
}
