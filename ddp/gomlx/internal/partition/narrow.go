package partition

import (
	"slices"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// A form is a value of the original graph, whole or cut to this rank's rows.
type form struct {
	value  *record.Value
	layout layout
}

// movesData holds the operations that do not round, so that all ways to compute them give the same bits.
var movesData = []string{"Iota", "Identity", "BroadcastInDim", "Reshape", "Transpose", "Reverse", "Slice", "Pad", "Concatenate"}

// narrow finds whole values of which a rank needs only its own rows, and can compute only those. For example,
// the backward pass starts with a constant that is broadcast to the whole batch. It depends on no input, so it
// is whole, but each rank needs to broadcast it only to its own rows.
//
// An operation that rounds is narrowed only if all its users want the same layout, so that it runs only once.
// Two copies in different layouts could differ in the last bit. The gradient of a maximum looks for the element
// that equals the maximum, and might then find none.
func (a *analysis) narrow(live []*record.Op, results []*record.Value) {
	wanted := map[*record.Op][]form{} // by the users of each operation
	want := func(v *record.Value, l layout) {
		if f := (form{v, l}); !slices.Contains(wanted[v.Op], f) {
			wanted[v.Op] = append(wanted[v.Op], f)
		}
	}
	wantInputs := func(o *record.Op, s *split) {
		for i, v := range o.Inputs {
			if s == nil {
				want(v, whole)
			} else {
				want(v, s.layouts[i])
			}
		}
	}

	for _, v := range results {
		want(v, whole)
	}
	for _, o := range slices.Backward(live) {
		mayNarrow := len(wanted[o]) == 1 || slices.Contains(movesData, o.Name)
		if s := a.splits[o]; s != nil || !mayNarrow || a.partial[o.Outputs[0]] != "" {
			wantInputs(o, s)
			continue
		}

		for _, f := range wanted[o] {
			if f.layout != whole {
				a.narrowed[f] = splitOf(o, a.rows, len(o.Inputs)+f.value.Index, f.layout)
			}
			wantInputs(o, a.narrowed[f])
		}
	}
}
