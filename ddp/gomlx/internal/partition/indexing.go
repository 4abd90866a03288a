package partition

// The attributes of Gather and Scatter are those of the StableHLO specification
// (https://openxla.org/stablehlo/spec#gather). GoMLX has no batching dimensions for them, so a program
// that picks an element from each row adds a column of row numbers to the indices.

import (
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// An indexing holds what Gather and Scatter have in common. Each index selects a window of the operand. Gather
// copies these windows to its output, and Scatter combines them with its updates. The field windows is that
// output or those updates.
type indexing struct {
	operand, indices, windows *record.Value

	vectorAxis  int   // of the indices; their rank if each is a single number
	windowAxes  []int // of windows; its other axes are those of the indices
	droppedAxes []int // of the operand, which the windows lack
	indexedAxes []int // of the operand, by column of the indices
}

// eachWindowAxis calls f for each axis of the operand that the windows contain in full.
func (x indexing) eachWindowAxis(f func(operandAxis, windowsAxis int)) {
	for i, axis := range otherAxes(x.operand, x.droppedAxes...) {
		isFull := dim(x.windows, x.windowAxes[i]) == dim(x.operand, axis)
		if isFull && !slices.Contains(x.indexedAxes, axis) {
			f(axis, x.windowAxes[i])
		}
	}
}

// eachIndexAxis calls f for each axis along which the indices are listed.
func (x indexing) eachIndexAxis(f func(indicesAxis, windowsAxis int)) {
	windowsAxes := otherAxes(x.windows, x.windowAxes...)
	for i, axis := range otherAxes(x.indices, x.vectorAxis) {
		f(axis, windowsAxes[i])
	}
}

// rowColumn looks for a column of the indices that counts 0, 1, 2, ... along indicesAxis, so that each row of
// the indices selects the same row of the operand. It returns that column, or none. repeats is how often each
// number occurs in succession, for example 2 for 0, 0, 1, 1, 2, 2.
func (x indexing) rowColumn(indicesAxis int) (column, repeats int) {
	keptAxes := otherAxes(x.operand, x.droppedAxes...)
	for column, axis := range x.indexedAxes {
		// A window must not extend into the next row. Along a dropped axis, it cannot.
		kept := slices.Index(keptAxes, axis)
		if kept != none && dim(x.windows, x.windowAxes[kept]) != 1 {
			continue
		}

		// Each row must have the same number of indices.
		rows, listed := dim(x.operand, axis), dim(x.indices, indicesAxis)
		if rows == 0 || listed == 0 || listed%rows != 0 {
			continue
		}

		perRow := listed / rows
		if counts(columnOf(x.indices, x.vectorAxis, column), indicesAxis, perRow) {
			return column, perRow
		}
	}
	return none, 0
}

// columnOf returns the value from which the given column of indices comes, by looking back through the
// operations that concatenate columns. If indices was not built in that way, it returns indices.
func columnOf(indices *record.Value, vectorAxis, column int) *record.Value {
	o := indices.Op
	switch {
	case o == nil:
		return indices
	case o.Name == "Identity" || (o.Name == "ConvertDType" && isWideInteger(indices)):
		return columnOf(o.Inputs[0], vectorAxis, column)
	case o.Name != "Concatenate" || concatenateAxis.of(o) != vectorAxis:
		return indices
	}

	for _, part := range o.Inputs {
		if column < dim(part, vectorAxis) {
			return columnOf(part, vectorAxis, column)
		}
		column -= dim(part, vectorAxis)
	}
	return indices
}

// counts reports whether v is known to count along an axis: each element equals its own index along that axis,
// divided by repeats. For repeats = 2, the elements are 0, 0, 1, 1 and so on.
func counts(v *record.Value, axis, repeats int) bool {
	o := v.Op
	if o == nil || !isWideInteger(v) {
		return false
	}

	switch o.Name {
	case "Iota":
		return iotaAxis.of(o) == axis && repeats == 1
	case "Identity", "ConvertDType", "Reshape", "BroadcastInDim", "Transpose":
		// Treat the counted axis as a batch axis, and follow it back from the output to the input.
		const outputPosition = 1
		s := splitOf(o, dim(v, axis)/repeats, outputPosition, layout{axis: axis, outer: 1, inner: repeats})
		if s == nil {
			return false
		}
		input := s.layouts[0]
		return input.outer == 1 && counts(o.Inputs[0], input.axis, input.inner)
	}
	return false
}

// isWideInteger reports whether the type of v can hold any row number.
func isWideInteger(v *record.Value) bool { return v.Shape.DType.IsInt() && v.Shape.DType.Size() >= 4 }

// gatherFactors describes a Gather, whose positions are the operand, the indices and the output.
func gatherFactors(o *record.Op) (factors []factor) {
	x := indexing{
		operand:     o.Inputs[0],
		indices:     o.Inputs[1],
		windows:     o.Outputs[0],
		vectorAxis:  gatherVectorAxis.of(o),
		windowAxes:  gatherWindowAxes.of(o),
		droppedAxes: gatherDroppedAxes.of(o),
		indexedAxes: gatherIndexedAxes.of(o),
	}

	x.eachWindowAxis(func(operandAxis, outputAxis int) {
		factors = append(factors, passes(operandAxis, none, outputAxis))
	})
	x.eachIndexAxis(func(indicesAxis, outputAxis int) {
		if column, n := x.rowColumn(indicesAxis); column != none {
			axes := []int{x.indexedAxes[column], indicesAxis, outputAxis}
			factors = append(factors, factor{axes: axes, repeats: []int{1, n, n}, rowColumn: column})
		}
		factors = append(factors, passes(none, indicesAxis, outputAxis))
	})
	return factors
}

// scatterFactors describes a Scatter, whose positions are the operand, the indices, the updates and the
// output.
func scatterFactors(o *record.Op) (factors []factor) {
	x := indexing{
		operand:     o.Inputs[0],
		indices:     o.Inputs[1],
		windows:     o.Inputs[2],
		vectorAxis:  scatterVectorAxis.of(o),
		windowAxes:  scatterWindowAxes.of(o),
		droppedAxes: scatterDroppedAxes.of(o),
		indexedAxes: scatterIndexedAxes.of(o),
	}
	reduction := strings.Replace(o.Name, "Scatter", "Reduce", 1)

	x.eachWindowAxis(func(operandAxis, updatesAxis int) {
		factors = append(factors, passes(operandAxis, none, updatesAxis, operandAxis))
	})
	x.eachIndexAxis(func(indicesAxis, updatesAxis int) {
		if column, n := x.rowColumn(indicesAxis); column != none {
			axis := x.indexedAxes[column]
			axes := []int{axis, indicesAxis, updatesAxis, axis}
			factors = append(factors, factor{axes: axes, repeats: []int{1, n, n, 1}, rowColumn: column})
		}
		factors = append(factors, reduces(reduction, none, indicesAxis, updatesAxis, none))
	})
	return factors
}

// vectorAxisOf returns the axis of the indices of a Gather or Scatter that holds their columns.
func vectorAxisOf(o *record.Op) int {
	if o.Name == "Gather" {
		return gatherVectorAxis.of(o)
	}
	return scatterVectorAxis.of(o)
}
