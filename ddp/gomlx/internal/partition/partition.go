// Package partition turns the graph of one process into the graph of a rank that has only some rows (samples)
// of the batch.
//
// It follows the batch axis from the inputs through the graph, as GSPMD does (Xu et al., 2021,
// arXiv:2105.04663). Each value is then one of three kinds:
//
//	whole     the same on all ranks, like a weight
//	split     each rank has the elements for its rows, like an activation
//	partial   each rank has one term, like a gradient before the AllReduce
//
// For example, take the loss mean(x·w) over 8 rows, on two ranks. The weight w is whole. The input x and the
// product x·w are split, with 4 rows on each rank. The sum over the rows is partial. A [Sum] over the ranks
// makes it whole, and each rank then divides it by 8.
//
// [Sum] is the only communication in the new graph. All constants, such as the divisor 8, remain those of the
// whole batch, so the results are those of the original graph, up to the order of additions. Nothing here knows
// about losses, gradients or optimizers.
//
// Running a separate graph on each rank and averaging the gradients, as PyTorch's DistributedDataParallel
// does, gives those results only if the loss is a plain mean. Masks and batch normalization would silently
// change them.
//
// It is an error if the batch axis reaches an operation that has no rule. Gathering the inputs of that
// operation automatically might make every rank compute the whole model without the user noticing.
package partition

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// The names of marks. A mark is an Identity operation that is recorded under a special name; see
// [record.Function.MarkNextIdentity].
const (
	// AllGather makes a split value whole, in the graph passed to [Split].
	AllGather = "AllGather"
	// Mean averages a value over the ranks, in the graph passed to [Average].
	Mean = "Mean"
	// Sum adds a value over the ranks, in a [Program].
	Sum = "Sum"
)

// A Part is one rank's share of a batch.
type Part struct {
	Rows         int // of the whole batch
	First, End   int // this rank's rows, which may be none
	Index, Count int // the position among the ranks that have rows, and their number
}

// A Program is the graph of one rank. Its parameters and results correspond to those of the original
// graph, and all results are whole. A rank without rows takes part by contributing zeros to each sum.
type Program struct {
	*record.Function
	// Sums holds the marks named Sum. Their order and shapes, and which ones depend on each other, are
	// the same for all parts of a batch. The order is roughly that in which their operands are computed.
	Sums []Term
}

// A Term describes one sum of a [Program].
type Term struct {
	Op *record.Op
	// Exact means that the sum only assembles a value from parts, because each element is zero on all ranks but
	// one. Such a sum must be neither rounded to bfloat16 nor quantized.
	Exact bool

	origin *record.Value // in the original graph
}

// A MixError reports an operation that combines rows in a way that cannot be divided among ranks.
type MixError struct{ Op *record.Op }

func (e *MixError) Error() string {
	var operands []string
	for _, v := range e.Op.Inputs {
		operands = append(operands, v.Shape.String())
	}
	return fmt.Sprintf("%s of %v in %s combines different samples of the batch", e.Op.Name, operands, e.Op.Source())
}

// Check returns the [MixError] that [Split] would return for a batch with the given number of rows, or nil.
func Check(g *record.Function, perRow []int, rows int) error {
	_, err := analyze(g, rows, perRow)
	return err
}

// An analysis holds the kind of each value of a graph. Values that it does not list are whole.
type analysis struct {
	rows     int
	layouts  map[*record.Value]layout // of the split values
	splits   map[*record.Op]*split    // of the operations that have split inputs
	partial  map[*record.Value]string // the reduction that completes each partial value
	narrowed map[form]*split          // see narrow
}

// analyze classifies the values of g. Parameter i has perRow[i] elements per row along its first axis,
// and is whole if that is 0 or missing.
func analyze(g *record.Function, rows int, perRow []int) (*analysis, error) {
	a := &analysis{
		rows:     rows,
		layouts:  map[*record.Value]layout{},
		splits:   map[*record.Op]*split{},
		partial:  map[*record.Value]string{},
		narrowed: map[form]*split{},
	}
	for i, v := range g.Parameters {
		if !isEmpty(v) {
			a.layouts[v] = parameterLayout(perRow, i)
		}
	}

	// A batch axis of length 1 cannot be told from the axes that GoMLX inserts and broadcasts. A single row cannot
	// be divided anyway, so its inputs are gathered, and all other values are whole.
	if rows == 1 {
		return a, nil
	}

	live := g.Live()
	for _, o := range live {
		if err := a.follow(o); err != nil {
			return nil, err
		}
	}
	a.postponeSums(live, g.Results)
	a.narrow(live, g.Results)
	return a, nil
}

func parameterLayout(perRow []int, i int) layout {
	if n := at(perRow, i, 0); n > 0 {
		return layout{axis: 0, outer: 1, inner: n}
	}
	return whole
}

// isEmpty reports whether v has no elements. Such a value is whole, whatever it is computed from.
func isEmpty(v *record.Value) bool { return v.Shape.Size() == 0 }

// follow classifies the outputs of o from its inputs.
func (a *analysis) follow(o *record.Op) error {
	firstSplit := slices.IndexFunc(o.Inputs, func(v *record.Value) bool { return a.layouts[v] != whole })
	if firstSplit < 0 || outputsAreAlwaysWhole(o) {
		return nil
	}

	// One split input determines the layouts of all other values.
	s := splitOf(o, a.rows, firstSplit, a.layouts[o.Inputs[firstSplit]])
	if s == nil || !a.fits(o, s) {
		// The user cannot insert gomlx.Gather into the backward pass, which GoMLX generates. The backward pass mixes
		// rows only where the forward pass does, and the user has allowed that with Gather. So leave the outputs
		// whole, which makes the lowering gather the inputs.
		if o.InGradient() {
			return nil
		}
		return &MixError{o}
	}

	a.splits[o] = s
	for i, v := range o.Outputs {
		if s.reduction != "" {
			a.partial[v] = s.reduction
		} else {
			a.layouts[v] = s.layouts[len(o.Inputs)+i]
		}
	}
	return nil
}

// outputsAreAlwaysWhole reports whether the outputs of o are whole even if an input is split.
func outputsAreAlwaysWhole(o *record.Op) bool {
	hasElements := slices.ContainsFunc(o.Outputs, func(v *record.Value) bool { return !isEmpty(v) })
	return !hasElements || o.Name == AllGather || readsOnlyShape(o)
}

func readsOnlyShape(o *record.Op) bool {
	return o.Name == "DynamicDimensionSize" || o.Name == "DynamicShape"
}

// fits reports whether the inputs of o suit s. A whole input can be cut to any layout, but a split one
// must already have it. Two different layouts mean that each row meets all other rows, as in a matrix
// of distances.
func (a *analysis) fits(o *record.Op, s *split) bool {
	for i, v := range o.Inputs {
		if l := a.layouts[v]; l != whole && l != s.layouts[i] {
			return false
		}
	}
	return true
}

// linear holds operations f with f(x+y) = f(x) + f(y), which may therefore precede a sum over the ranks.
var linear = []string{"Add", "Identity", "Reshape", "Transpose", "Reverse", "ReduceSum", "ConvertDType"}

// postponeSums extends partial values through linear operations where that saves communication. For
// example, the gradient of a weight that is used in 100 time steps needs one sum, not 100.
func (a *analysis) postponeSums(live []*record.Op, results []*record.Value) {
	uses := map[*record.Value]int{}
	for _, v := range results {
		uses[v]++
	}
	for _, o := range live {
		for _, v := range o.Inputs {
			uses[v]++
		}
	}

	// Find, for each linear operation, the inputs whose sums could be postponed until after it. An input that has
	// other uses does not qualify, because it must be summed for those in any case.
	candidates := map[*record.Op][]*record.Value{}
	for _, o := range live {
		if a.splits[o] != nil || !isLinear(o) {
			continue
		}
		for _, v := range o.Inputs {
			canBePartial := a.partial[v] == "ReduceSum" || candidates[v.Op] != nil
			if canBePartial && uses[v] == 1 && v.Shape.Size() >= o.Outputs[0].Shape.Size() {
				candidates[o] = append(candidates[o], v)
			}
		}
	}

	// Postpone a sum past an operation only if that pays: the operation leaves less data to sum, is a Transpose,
	// or feeds another operation past which the sum is postponed.
	for _, o := range slices.Backward(live) {
		inputs := candidates[o]
		if inputs == nil {
			continue
		}

		output := o.Outputs[0]
		shrinks := len(inputs) > 1 || output.Shape.Size() < inputs[0].Shape.Size()

		// GoMLX transposes the gradient of a dense layer. A compiler merges that into the matrix product
		// for free, whereas after the sum, each user of the gradient would read it with a stride.
		merges := o.Name == "Transpose"

		leadsToKept := a.partial[output] != "" // set by a later operation, which this loop has visited
		if !shrinks && !merges && !leadsToKept {
			continue
		}

		a.partial[output] = "ReduceSum"
		for _, v := range inputs {
			a.partial[v] = "ReduceSum"
		}
	}
}

func isLinear(o *record.Op) bool {
	if !slices.Contains(linear, o.Name) {
		return false
	}

	// A conversion that loses precision is not linear. Before the sum, it would round each rank's term instead of
	// the total.
	from, to := o.Inputs[0].Shape.DType, o.Outputs[0].Shape.DType
	widens := from.IsFloat() && to.IsFloat() && to.Size() > from.Size()
	return from == to || widens
}
