package partition

import (
	"slices"
	"strings"

	"github.com/gomlx/compute"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// A layout says where the samples of a batch are in a value. The dimension of the axis is outer × rows
// × inner, in row-major order. For example, two batches concatenated have outer 2, and sequences of
// length 16 flattened into the batch axis have inner 16.
//
// The zero layout is that of a whole value, which is the same on all ranks.
type layout struct{ axis, outer, inner int }

var whole layout

// A split is a way to run an operation on some of the rows.
type split struct {
	// layouts has one element per position: first the operation's inputs, then its outputs.
	layouts []layout
	// reduction is the name of the operation that combines the results of the ranks, if the outputs no
	// longer have the rows.
	reduction string
	// rowColumn is for a Gather or Scatter in which each row of the indices refers to the same row of the operand.
	// It is the column of the indices that holds those row numbers. It is none for other operations.
	rowColumn int
}

// A factor is an index along which the elements of an operation are independent, like a letter in an Einsum
// formula. The term is from Shardy (https://openxla.org/shardy/propagation).
//
// For example, the matrix product "ik,kj->ij" has three positions (its two inputs and its output) and three
// factors. The factor i has the axes {0, none, 0}, so dividing the first input along axis 0 divides the output
// along axis 0. The factor k has the axes {1, 0, none} and the reduction ReduceSum, so dividing along k gives
// each rank a partial output.
type factor struct {
	axes      []int // by position, or none where the value does not have the index
	repeats   []int // by position, the consecutive elements that share a value of the index; 1 if missing
	reduction string
	rowColumn int // the column of the indices that holds the factor's own index, or none
}

const none = -1

// splitOf returns the split of o in which the value at a position has the layout l. It returns nil if
// the operation mixes the rows of that value in a way other than a reduction.
func splitOf(o *record.Op, rows, position int, l layout) *split {
	values := slices.Concat(o.Inputs, o.Outputs)
	s := &split{layouts: make([]layout, len(values)), rowColumn: none}

	// These operations change the dimension of an axis, so factors cannot describe them.
	switch o.Name {
	case "Reshape":
		other := 1 - position // the input is at 0, and the output at 1
		s.layouts[position] = l
		s.layouts[other] = reshapeLayout(l, values[position].Shape.Dimensions, values[other].Shape.Dimensions)
		if s.layouts[other] == whole {
			return nil
		}
		return s

	case "Concatenate", "Slice", "Pad":
		if !movesWholeBatches(o, l.axis, rows*l.inner) {
			return nil
		}
		for i, v := range values {
			if !v.Shape.IsScalar() { // the fill value of Pad
				s.layouts[i] = layout{axis: l.axis, outer: dim(v, l.axis) / (rows * l.inner), inner: l.inner}
			}
		}
		return s
	}

	// Any other operation is split along the first factor that has the axis of the rows.
	for _, f := range factorsOf(o) {
		// renumberRows converts row numbers by subtracting a constant. That works only if the rank's rows are
		// contiguous along the axis.
		usable := f.rowColumn == none || l.outer == 1
		repeats := at(f.repeats, position, 1)
		if f.axes[position] != l.axis || !usable || l.inner%repeats != 0 {
			continue
		}

		for i, axis := range f.axes {
			if axis != none {
				s.layouts[i] = layout{axis: axis, outer: l.outer, inner: l.inner / repeats * at(f.repeats, i, 1)}
			}
		}
		s.reduction = f.reduction
		s.rowColumn = f.rowColumn
		return s
	}
	return nil
}

// reshapeLayout returns the layout that l becomes in a reshape, or whole if the rows end up in several axes.
func reshapeLayout(l layout, from, to []int) layout {
	// A reshape keeps the order of the elements, which is that of an array [before, rows, after].
	before := product(from[:l.axis]) * l.outer
	after := product(from[l.axis+1:]) * l.inner
	if before == 0 || after == 0 {
		return whole
	}

	// Find an axis that contains all of rows: the axes around it take only from before and after.
	for axis := range to {
		earlier, later := product(to[:axis]), product(to[axis+1:])
		if before%earlier == 0 && after%later == 0 {
			return layout{axis: axis, outer: before / earlier, inner: after / later}
		}
	}
	return whole
}

// movesWholeBatches reports whether a Concatenate, Slice or Pad cuts an axis only at multiples of block.
func movesWholeBatches(o *record.Op, axis, block int) bool {
	for _, v := range slices.Concat(o.Inputs, o.Outputs) {
		if !v.Shape.IsScalar() && dim(v, axis)%block != 0 {
			return false
		}
	}

	switch o.Name {
	case "Slice":
		starts, strides := sliceStarts.of(o), sliceStrides.of(o)
		return starts[axis]%block == 0 && at(strides, axis, 1) == 1
	case "Pad":
		padding := at(padAxes.of(o), axis, compute.PadAxis{})
		return padding.Start%block == 0 && padding.Interior == 0
	}
	return true
}

var elementwise = strings.Fields(`
	Abs Add Atan2 BitCount BitwiseAnd BitwiseNot BitwiseOr BitwiseXor Ceil Clamp Clz Complex Conj
	ConvertDType Cos Div Equal EqualTotalOrder Erf Exp Expm1 Floor GreaterOrEqual
	GreaterOrEqualTotalOrder GreaterThan GreaterThanTotalOrder Identity Imag IsFinite IsNaN LessOrEqual
	LessOrEqualTotalOrder LessThan LessThanTotalOrder Log Log1p LogicalAnd LogicalNot LogicalOr LogicalXor
	Logistic Max Min Mul Neg NotEqual NotEqualTotalOrder Pow Real Rem Round Rsqrt ShiftLeft
	ShiftRightArithmetic ShiftRightLogical Sign Sin Sqrt Sub Tanh Where`)

// reductions holds the operations that may combine rows.
var reductions = map[string]func(compute.Function, compute.Value, ...int) (compute.Value, error){
	"ReduceSum":        compute.Function.ReduceSum,
	"ReduceProduct":    compute.Function.ReduceProduct,
	"ReduceMax":        compute.Function.ReduceMax,
	"ReduceMin":        compute.Function.ReduceMin,
	"ReduceLogicalAnd": compute.Function.ReduceLogicalAnd,
	"ReduceLogicalOr":  compute.Function.ReduceLogicalOr,
	"ReduceLogicalXor": compute.Function.ReduceLogicalXor,
	"ReduceBitwiseAnd": compute.Function.ReduceBitwiseAnd,
	"ReduceBitwiseOr":  compute.Function.ReduceBitwiseOr,
	"ReduceBitwiseXor": compute.Function.ReduceBitwiseXor,
}

// factorsOf returns the factors of o. An operation that is not listed has none, so it is never split.
func factorsOf(o *record.Op) []factor {
	if slices.Contains(elementwise, o.Name) {
		return aligned(o, len(o.Inputs), nil)
	}
	if reductions[o.Name] != nil {
		return reduceFactors(o, reduceAxes.of(o), o.Name)
	}

	rank := o.Outputs[0].Shape.Rank()
	switch o.Name {
	case "ArgMinMax":
		return reduceFactors(o, []int{argMinMaxAxis.of(o)}, "")
	case "Transpose":
		return transposeFactors(transposePermutation.of(o))
	case "BroadcastInDim":
		return broadcastFactors(o)
	case "DotGeneral":
		return dotFactors(o)
	case "ConvGeneral":
		return convolutionFactors(o)
	case "Gather":
		return gatherFactors(o)
	case "ScatterSum", "ScatterMax", "ScatterMin":
		return scatterFactors(o)
	case "FusedScaledDotProductAttention", "FusedScaledDotProductAttentionVJP":
		return attentionFactors(o)

	case "Iota":
		return aligned(o, 0, []int{iotaAxis.of(o)})
	case "Reverse":
		return aligned(o, 1, reverseAxes.of(o))
	case "CumMax", "CumSum":
		return aligned(o, 1, []int{cumulativeAxis.of(o)})
	case "BatchNormForInference":
		return aligned(o, 1, []int{batchNormFeatureAxis.of(o)})
	case "Bitcast": // to a smaller type, it adds an axis
		return aligned(o, 1, span(o.Inputs[0].Shape.Rank(), rank))
	case "Sort": // the first inputs are those that the comparator captures
		return alignedWith(o, span(len(o.Inputs)-len(o.Outputs), len(o.Inputs)), []int{sortAxis.of(o)})
	case "FFT":
		return aligned(o, 1, span(rank-max(len(fftLengths.of(o)), 1), rank))
	case "DynamicSlice":
		return aligned(o, 1, axesThatDiffer(o.Inputs[0], o.Outputs[0]))
	case "DynamicUpdateSlice":
		return aligned(o, 2, axesThatDiffer(o.Inputs[0], o.Inputs[1]))
	case "ReduceWindow":
		return aligned(o, 1, windowAxes(o, reduceWindowSizes.of(o), reduceWindowStrides.of(o), reduceWindowPadding.of(o)))
	case "SelectAndScatterMax", "SelectAndScatterMin":
		return aligned(o, 2, windowAxes(o, selectAndScatterSizes.of(o), selectAndScatterStrides.of(o), selectAndScatterPadding.of(o)))
	}
	return nil
}

// aligned returns the factors of an operation that keeps its axes in place: each axis of the outputs
// corresponds to the same axis of the first n inputs. The axes in mixed get no factor, because the operation
// combines elements along them. An input that lacks an axis, or is shorter along it, is broadcast and is not
// divided.
func aligned(o *record.Op, n int, mixed []int) []factor { return alignedWith(o, span(0, n), mixed) }

// alignedWith is aligned for the inputs at the given positions.
func alignedWith(o *record.Op, inputs, mixed []int) (factors []factor) {
	output := o.Outputs[0]
	for axis := range output.Shape.Rank() {
		fromEnd := axis - output.Shape.Rank() // attributes may name the last axis as -1
		if slices.Contains(mixed, axis) || slices.Contains(mixed, fromEnd) {
			continue
		}

		f := factor{rowColumn: none}
		for i, v := range slices.Concat(o.Inputs, o.Outputs) {
			isOutput := i >= len(o.Inputs)
			isAligned := isOutput || slices.Contains(inputs, i)
			if isAligned && axis < v.Shape.Rank() && dim(v, axis) == dim(output, axis) {
				f.axes = append(f.axes, axis)
			} else {
				f.axes = append(f.axes, none)
			}
		}
		factors = append(factors, f)
	}
	return factors
}

// axesThatDiffer returns the axes in which x and y have different dimensions.
func axesThatDiffer(x, y *record.Value) []int {
	return slices.DeleteFunc(span(0, x.Shape.Rank()), func(axis int) bool { return dim(x, axis) == dim(y, axis) })
}

// windowAxes returns the axes along which a windowed operation does more than copy.
func windowAxes(o *record.Op, window, strides []int, padding [][2]int) []int {
	axes := axesThatDiffer(o.Inputs[0], o.Outputs[0]) // those with a dilated input
	for axis := range o.Inputs[0].Shape.Rank() {
		if at(window, axis, 1) != 1 || at(strides, axis, 1) != 1 || at(padding, axis, [2]int{}) != [2]int{} {
			axes = append(axes, axis)
		}
	}
	return axes
}

// passes returns a factor that reaches the outputs. axes has one element per position.
func passes(axes ...int) factor { return factor{axes: axes, rowColumn: none} }

// reduces returns a factor that the named reduction removes, so the outputs are partial.
func reduces(reduction string, axes ...int) factor {
	return factor{axes: axes, reduction: reduction, rowColumn: none}
}

// reduceFactors describes an operation that removes the given axes, or all if there are none. Without a
// reduction, those axes cannot be split.
func reduceFactors(o *record.Op, removed []int, reduction string) (factors []factor) {
	kept := 0
	for axis := range o.Inputs[0].Shape.Rank() {
		switch {
		case len(removed) > 0 && !slices.Contains(removed, axis):
			factors = append(factors, passes(axis, kept))
			kept++
		case reduction != "":
			factors = append(factors, reduces(reduction, axis, none))
		}
	}
	return factors
}

func transposeFactors(permutation []int) (factors []factor) {
	for to, from := range permutation {
		factors = append(factors, passes(from, to))
	}
	return factors
}

func broadcastFactors(o *record.Op) (factors []factor) {
	input, output := o.Inputs[0], o.Outputs[0]
	for to := range output.Shape.Rank() {
		from := slices.Index(broadcastAxes.of(o), to)
		if from != none && dim(input, from) != dim(output, to) {
			from = none
		}
		factors = append(factors, passes(from, to))
	}
	return factors
}

// dotFactors describes a DotGeneral, whose output has the batch axes, then the remaining axes of the
// left operand, and then those of the right one.
func dotFactors(o *record.Op) (factors []factor) {
	leftContracted, leftBatch := dotLeftContracted.of(o), dotLeftBatch.of(o)
	rightContracted, rightBatch := dotRightContracted.of(o), dotRightBatch.of(o)

	for i := range leftBatch {
		factors = append(factors, passes(leftBatch[i], rightBatch[i], len(factors)))
	}
	for _, axis := range otherAxes(o.Inputs[0], slices.Concat(leftContracted, leftBatch)...) {
		factors = append(factors, passes(axis, none, len(factors)))
	}
	for _, axis := range otherAxes(o.Inputs[1], slices.Concat(rightContracted, rightBatch)...) {
		factors = append(factors, passes(none, axis, len(factors)))
	}

	for i := range leftContracted {
		factors = append(factors, reduces("ReduceSum", leftContracted[i], rightContracted[i], none))
	}
	return factors
}

// convolutionFactors describes a ConvGeneral. It has a factor for the input channels too, because the
// convolution that computes a kernel's gradient has the rows of the batch on that axis.
func convolutionFactors(o *record.Op) (factors []factor) {
	axes := convAxes.of(o)
	channelGroups, batchGroups := convChannelGroups.of(o), convBatchGroups.of(o)

	if batchGroups <= 1 {
		factors = append(factors, passes(axes.InputBatch, none, axes.OutputBatch))
	}
	if channelGroups <= 1 {
		factors = append(factors, reduces("ReduceSum", axes.InputChannels, axes.KernelInputChannels, none))
	}
	return factors
}

// attentionFactors describes fused attention, in which the batch is the first axis of all values but a
// mask or bias that is shared.
func attentionFactors(o *record.Op) []factor {
	f := factor{rowColumn: none}
	for _, v := range slices.Concat(o.Inputs, o.Outputs) {
		lacksBatchAxis := v.Shape.Rank() == 0 || v.Shape.Rank() == 2 // a matrix is [queries, keys]
		if !lacksBatchAxis && dim(v, 0) == dim(o.Inputs[0], 0) {
			f.axes = append(f.axes, 0)
		} else {
			f.axes = append(f.axes, none)
		}
	}
	return []factor{f}
}

func dim(v *record.Value, axis int) int { return v.Shape.Dimensions[axis] }

// otherAxes returns the axes of v except the given ones, in increasing order.
func otherAxes(v *record.Value, except ...int) []int {
	return slices.DeleteFunc(span(0, v.Shape.Rank()), func(axis int) bool { return slices.Contains(except, axis) })
}

// span returns the numbers from first to end-1.
func span(first, end int) (list []int) {
	for i := first; i < end; i++ {
		list = append(list, i)
	}
	return list
}

// at returns an element of an optional attribute.
func at[T any](list []T, i int, fallback T) T {
	if i < len(list) {
		return list[i]
	}
	return fallback
}

func product(dims []int) int {
	n := 1
	for _, d := range dims {
		n *= d
	}
	return n
}
