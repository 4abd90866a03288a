package partition

// This file decides which inputs of a graph hold samples, and which are tables that every rank needs in full.
// The lengths do not show that: four class weights look like a batch of four samples. The operations do. A loss
// pairs row i of the predictions with row i of the labels, so it aligns the first axes of the model's input and
// of the labels. No operation aligns the class weights with that axis.
//
// FindBatch traces the first axis of each input through the graph, picks the trace that looks most like the
// batch axis, and divides the inputs that are aligned with it.

import (
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// A Batch says which inputs of a graph hold samples along their first axis.
type Batch struct {
	Rows   int
	Input  int   // the index of an input whose length is Rows, or -1
	PerRow []int // by input; see [Split]

	// Unproven lists the inputs for which the graph does not show whether they hold samples, so that PerRow is
	// only a guess. A wrong guess does not change the results of [Split]. It does matter if the graph is built
	// again for another number of rows, as for KeepLocal and Concat.
	Unproven []int

	indices map[int][]int // by input; see trace
}

// RowNumbers returns the index of an input whose elements are row numbers of another input that perRow divides,
// or -1 if there is none.
func (b *Batch) RowNumbers(perRow []int) int {
	for i, n := range perRow {
		if n > 0 && b.Rows > 1 && len(b.indices[i]) > 0 {
			return slices.Min(b.indices[i])
		}
	}
	return none
}

// FindBatch classifies the first parameters of g, which are the given numbers of model inputs and labels.
// Its result does not depend on the order of the operations. Scalars alone count as one row.
func FindBatch(g *record.Function, inputs, labels int) Batch {
	axes := newTracer(g, inputs, labels).traceInputs()
	b := Batch{Rows: 1, Input: none, PerRow: make([]int, inputs+labels), indices: map[int][]int{}}
	if len(axes) == 0 {
		return b
	}

	rows := slices.MaxFunc(axes, func(x, y *trace) int { return slices.Compare(x.preference(), y.preference()) })
	b.Rows = rows.length
	b.Input = rows.input.Index

	for _, t := range axes {
		b.indices[t.input.Index] = t.indices

		divide, proven := t.holdsSamples(rows)
		if divide {
			b.PerRow[t.input.Index] = t.length / b.Rows
		}
		if !proven {
			b.Unproven = append(b.Unproven, t.input.Index)
		}
	}
	return b
}

// A trace holds all that the operations of a graph align with the first axis of an input.
type trace struct {
	input   *record.Value
	length  int
	layouts map[*record.Value][]layout

	inInput, inLabel bool // a model input or a label has the axis
	notLeading       bool // an input or label has the axis, but not as its first, like a time axis
	inVariable       bool // a variable has the axis, like an axis of features or classes
	inActivation     bool // a value that depends on inputs and on variables has it

	unused   bool // the graph reads at most the shape of the input
	needsAll bool // an operation needs all elements, as a lookup does
	numbered bool // a constant varies along the axis, so positions matter

	indices    []int           // the inputs that hold positions along the axis
	dependents []*record.Value // the values with the axis that depend on inputs
	encoded    []*record.Value // the dependents that go through a layer whose weights lack the axis
	identities []*record.Value // the identity matrices with the axis
}

// evidence returns a 1 or 0 for each sign that t is the batch axis, the strongest sign first, so that traces
// can be compared with slices.Compare.
func (t *trace) evidence() []int {
	return ones(t.inActivation, !t.inVariable, t.inInput && t.inLabel, !t.notLeading)
}

// preference extends evidence to break ties, in favor of the axis that divides more work.
func (t *trace) preference() []int {
	return slices.Concat(t.evidence(), ones(!t.needsAll, len(t.encoded) > 0), []int{len(t.dependents)})
}

func ones(conditions ...bool) []int {
	list := make([]int, len(conditions))
	for i, holds := range conditions {
		if holds {
			list[i] = 1
		}
	}
	return list
}

// holdsSamples decides about the input of t, given that rows is the trace of the batch axis. divide reports
// whether the input should be divided among the ranks. proven reports whether the graph shows that, and is
// false for a guess.
func (t *trace) holdsSamples(rows *trace) (divide, proven bool) {
	sameLength := t.length == rows.length
	if rows.length == 1 { // one rank gets everything
		return sameLength, true
	}

	if layouts := rows.layouts[t.input]; layouts != nil {
		divide = slices.Contains(layouts, layout{axis: 0, outer: 1, inner: t.length / rows.length})
		return divide, divide && len(layouts) == 1
	}

	// In a contrastive loss, the rows of two inputs, such as images and captions, are not aligned directly. They
	// are paired only by an identity matrix that selects the diagonal of their similarities.
	if sameLength && rows.reachesAny(t.identities) {
		return true, true
	}

	rival := slices.Equal(t.evidence(), rows.evidence())
	crosses := rows.reachesAny(t.dependents) // each sample meets each element
	hasEncoder := slices.ContainsFunc(t.encoded, func(v *record.Value) bool { return rows.layouts[v] == nil })

	labeledByPosition := crosses && rows.numbered // as in a contrastive loss whose labels are 0 to n-1
	secondEncoder := hasEncoder && sameLength     // as for the captions of a batch of images
	separateTerm := !crosses && !t.needsAll       // as for unlabeled samples with a loss of their own
	switch {
	case t.length%rows.length != 0 || t.inVariable || t.notLeading:
		return false, !rival
	case t.unused:
		// The model may still read the length of a table. Unused labels are placeholders, as for an autoencoder.
		return sameLength, !sameLength || t.inLabel
	case labeledByPosition, secondEncoder, separateTerm:
		// The input may hold further samples. If it passes through layers of its own, divide it, even though Split
		// may then return a MixError. That error is better than having every rank silently run those layers on all
		// samples.
		return hasEncoder, false
	}
	return false, !rival
}

func (t *trace) reachesAny(values []*record.Value) bool {
	return slices.ContainsFunc(values, func(v *record.Value) bool { return t.layouts[v] != nil })
}

// A tracer follows axes through a graph, forward and backward.
type tracer struct {
	inputs, labels []*record.Value
	uses           map[*record.Value][]use
	sources        map[*record.Value]source
}

// A use is an occurrence of a value in an operation. position counts first the operation's inputs, and then its
// outputs.
type use struct {
	op       *record.Op
	position int
}

// A source is the set of the kinds of parameters that a value depends on. It is 0 for a constant.
type source uint8

const (
	fromInputs source = 1 << iota
	fromVariables
)

func newTracer(g *record.Function, inputs, labels int) *tracer {
	r := &tracer{
		inputs:  g.Parameters[:inputs],
		labels:  g.Parameters[inputs : inputs+labels],
		uses:    map[*record.Value][]use{},
		sources: map[*record.Value]source{},
	}
	for i, v := range g.Parameters {
		r.sources[v] = fromVariables
		if i < inputs+labels {
			r.sources[v] = fromInputs
		}
	}

	for _, o := range g.Live() {
		var all source
		for i, v := range o.Inputs {
			all |= r.sources[v]

			// Unrelated operations may share a constant, so it does not align its users.
			if r.sources[v] != 0 && !readsOnlyShape(o) {
				r.uses[v] = append(r.uses[v], use{o, i})
			}
		}
		for i, v := range o.Outputs {
			r.sources[v] = all
			r.uses[v] = []use{{o, len(o.Inputs) + i}}
		}
	}
	return r
}

// traceInputs returns a trace for each label and model input that has a first axis.
func (r *tracer) traceInputs() (list []*trace) {
	hasOneRow := func(v *record.Value) bool { return at(v.Shape.Dimensions, 0, 0) == 1 }

	for _, v := range slices.Concat(r.labels, r.inputs) {
		if v.Shape.IsScalar() || isEmpty(v) {
			continue
		}
		t := &trace{input: v, length: dim(v, 0), unused: len(r.uses[v]) == 0, layouts: map[*record.Value][]layout{}}
		r.visit(t, v, layout{axis: 0, outer: 1, inner: 1})

		// An axis of length 1 is confused with those that GoMLX inserts, so only the shapes count.
		if t.length == 1 {
			t.inInput = slices.ContainsFunc(r.inputs, hasOneRow)
			t.inLabel = slices.ContainsFunc(r.labels, hasOneRow)
			t.notLeading = false
			t.inVariable = false
			t.needsAll = false
		}
		list = append(list, t)
	}
	return list
}

// visit adds v, which has the axis of t in the layout l, and all that is aligned with it.
func (r *tracer) visit(t *trace, v *record.Value, l layout) {
	if isEmpty(v) || slices.Contains(t.layouts[v], l) {
		return
	}
	t.layouts[v] = append(t.layouts[v], l)
	r.note(t, v, l)

	for _, u := range r.uses[v] {
		values := slices.Concat(u.op.Inputs, u.op.Outputs)
		layouts := r.align(u, t.length, l)
		if layouts == nil && u.position < len(u.op.Inputs) {
			t.needsAll = true
		}
		if input := copiedParameter(positionsIn(u, l.axis, layouts != nil)); r.sources[input] == fromInputs {
			t.indices = append(t.indices, input.Index)
		}

		for i, other := range layouts {
			if other != whole {
				r.visit(t, values[i], other)
			} else if r.sources[v]&fromInputs != 0 && r.isWeight(values[i]) {
				t.encoded = append(t.encoded, v)
			}
		}
	}
}

func (r *tracer) isWeight(v *record.Value) bool {
	return r.sources[v] == fromVariables && v.Shape.Size() > 1
}

// note records in t the evidence that follows from v having t's axis, in the layout l.
func (r *tracer) note(t *trace, v *record.Value, l layout) {
	if r.sources[v]&fromInputs != 0 {
		t.dependents = append(t.dependents, v)
	}

	switch o := v.Op; {
	case r.sources[v] == fromInputs|fromVariables:
		t.inActivation = true
	case o == nil && r.sources[v] == fromVariables:
		t.inVariable = true
	case o == nil:
		t.inInput = t.inInput || v.Index < len(r.inputs)
		t.inLabel = t.inLabel || v.Index >= len(r.inputs)
		t.notLeading = t.notLeading || l.axis > 0
	case o.Name == "Constant", o.Name == "Iota" && iotaAxis.of(o) == l.axis:
		t.numbered = true
	case o.Name == "Equal" && countsAlongSomeAxis(o.Inputs[0]) && countsAlongSomeAxis(o.Inputs[1]):
		t.identities = append(t.identities, v)
	}
}

func countsAlongSomeAxis(v *record.Value) bool {
	return slices.ContainsFunc(span(0, v.Shape.Rank()), func(axis int) bool { return dim(v, axis) > 1 && counts(v, axis, 1) })
}

// keepsAxes holds operations that may relate the elements of an axis, but leave it in its place.
var keepsAxes = []string{AllGather, "CumMax", "CumSum", "Reverse", "Sort", "ReduceWindow"}

// align returns the layouts of all positions of an operation, given that of one, or nil if the axis ends there.
func (r *tracer) align(u use, length int, l layout) []layout {
	o := u.op

	// A program may append embeddings from an input, such as a memory bank, to those that it has computed for the
	// batch. End the trace here, so that the stored embeddings are not taken for samples.
	if o.Name == "Concatenate" && concatenateAxis.of(o) == l.axis {
		has := func(s source) bool {
			return slices.ContainsFunc(o.Inputs, func(v *record.Value) bool { return r.sources[v] == s })
		}
		if has(fromInputs) && has(fromInputs|fromVariables) {
			return nil
		}
	}

	if s := splitOf(o, length, u.position, l); s != nil {
		return s.layouts
	}
	if !slices.Contains(keepsAxes, o.Name) {
		return nil
	}

	values := slices.Concat(o.Inputs, o.Outputs)
	layouts := make([]layout, len(values))
	for i, v := range values {
		if slices.Equal(v.Shape.Dimensions, values[u.position].Shape.Dimensions) {
			layouts[i] = l
		}
	}
	return layouts
}

// positionsIn returns the operand that holds indices into the given axis of the value that u refers to, or nil if
// the operation has no such operand. For example, if u is the use of table in Gather(table, ids), it returns ids
// for axis 0.
//
// aligned is true if tracer.align has matched the axis with axes of the operation's other values. A Gather or
// Scatter then does not index that axis, and the result is nil.
func positionsIn(u use, axis int, aligned bool) *record.Value {
	o := u.op
	var indexed []int
	switch {
	case o.Name == "Equal": // as in OneHot
		for i, v := range o.Inputs {
			if at(v.Shape.Dimensions, axis, 1) > 1 && counts(v, axis, 1) {
				return o.Inputs[1-i]
			}
		}
	case aligned:
	case o.Name == "Gather" && u.position == 0:
		indexed = gatherIndexedAxes.of(o)
	case strings.HasPrefix(o.Name, "Scatter") && u.position == len(o.Inputs):
		indexed = scatterIndexedAxes.of(o)
	}

	column := slices.Index(indexed, axis)
	if column == none {
		return nil
	}
	return columnOf(o.Inputs[1], vectorAxisOf(o), column)
}

// copiedParameter returns the parameter from which v is derived only by moving or converting elements, or nil
// if there is none. v may be nil.
func copiedParameter(v *record.Value) *record.Value {
	for v != nil && v.Op != nil {
		copies := slices.Contains(movesData, v.Op.Name) || v.Op.Name == "ConvertDType" || v.Op.Name == AllGather
		if !copies || len(v.Op.Inputs) == 0 {
			return nil
		}
		v = v.Op.Inputs[0]
	}
	return v
}
