package reduce

import (
	"errors"
	"fmt"
	"strings"
)

// Op is an operation that combines two elements into one. It is a small
// comparable value. The zero Op is invalid.
type Op struct {
	*definition
	precision precision
	scaled    bool    // by Times
	factor    float64 // if scaled
}

// definition is what an operation is, for each type for which it is defined.
type definition struct {
	name        string
	code        opcode
	commutative bool
	variants    [numTypes][]Variant // slowest first
	finish      [numTypes]finisher
}

// The built in operations. All commute. Sum, Prod and Avg are for numbers, Min and Max for
// all types, of which Bool has false < true, and And, Or and Xor for integers, bit by bit, and Bool.
// The package documentation says what they answer for overflow, NaN and signed zeros.
var (
	Sum  = builtin("sum", opSum, false)
	Prod = builtin("prod", opProd, false)
	Min  = builtin("min", opMin, false)
	Max  = builtin("max", opMax, false)
	// Avg is Sum followed by one division by the number of ranks.
	Avg = builtin("avg", opSum, true)
	And = builtin("and", opAnd, false)
	Or  = builtin("or", opOr, false)
	Xor = builtin("xor", opXor, false)
)

// opcode is what a built in kernel does to two elements.
type opcode uint8

const (
	opNone opcode = iota // of a Go function, and where nothing is defined
	opSum
	opProd
	opMin
	opMax
	opAnd
	opOr
	opXor

	numOpcodes = iota
)

// forType is the operation that does o to elements of type t; none if there is no o for them.
func (o opcode) forType(t Type) opcode {
	switch {
	case t == Bool && o == opMin:
		return opAnd
	case t == Bool && o == opMax:
		return opOr
	case t == Bool && (o == opSum || o == opProd), t == Int128 && o != opSum, t.isFloat() && o >= opAnd:
		return opNone
	}
	return o
}

func builtin(name string, o opcode, average bool) Op {
	d := &definition{name: name, code: o, commutative: true}
	for t := Type(1); t < numTypes; t++ {
		code := o.forType(t)
		if code == opNone {
			continue
		}
		d.variants[t] = append([]Variant{{"generic", genericKernel(code, t)}}, vectorKernels(code, t)...)
		if average {
			q := quotients(t)
			d.finish[t] = q[len(q)-1]
		}
	}
	return Op{definition: d}
}

// Ops returns the built in operations, without those that Narrow, Wide and Times make of them.
func Ops() []Op { return []Op{Sum, Prod, Min, Max, Avg, And, Or, Xor} }

// ParseOp returns the built in operation whose String is name, such as "sum" or "sum-wide", or an
// error that lists the valid names.
func ParseOp(name string) (Op, error) {
	var names []string
	for _, op := range Ops() {
		for _, op := range []Op{op, op.Narrow(), op.Wide()} {
			if op.String() == name {
				return op, nil
			}
		}
		names = append(names, op.String())
	}
	return Op{}, fmt.Errorf("reduce: unknown operation %q; valid operations: %s; sum, prod and avg also with -narrow or -wide behind",
		name, strings.Join(names, ", "))
}

// Valid reports whether op is an operation; the zero Op is none.
func (op Op) Valid() bool { return op.definition != nil }

// String returns the name that ParseOp takes, or the name given to Func. A factor adds "-scaled": ranks whose
// operations have the same name may combine their contributions.
func (op Op) String() string {
	if !op.Valid() {
		return "reduce.Op(invalid)"
	}
	name := op.name + op.precision.String()
	if op.scaled {
		name += "-scaled"
	}
	return name
}

// Base returns op without what Narrow, Wide and Times have added: one of Ops, or else a Go function's.
func (op Op) Base() Op { return Op{definition: op.definition} }

// Commutative reports whether a ∘ b = b ∘ a, so that contributions may be
// combined in any order of ranks. It is false for the zero Op.
func (op Op) Commutative() bool { return op.Valid() && op.commutative }

// Supports reports whether op is defined for elements of type t.
func (op Op) Supports(t Type) bool {
	return op.Valid() && t.valid() && op.variants[t] != nil && op.validPrescale(t)
}

// Finish returns what turns a complete reduction of t over ranks contributions
// into the result, in place: the closing division of Avg. It is nil for all
// other operations and for an invalid t. len(x) is a multiple of t's size, ranks
// is at least 1; any alignment.
func (op Op) Finish(t Type) func(x []byte, ranks int) {
	if !op.Valid() || !t.valid() {
		return nil
	}
	return op.finish[t]
}

// lookup returns op's variants for t; they are at least one when err is nil.
func (op Op) lookup(t Type) (variants []Variant, err error) {
	switch {
	case op.Supports(t):
		return op.variants[t], nil
	case !op.Valid():
		return nil, errors.New("reduce: the zero Op is no operation")
	case !t.valid():
		return nil, fmt.Errorf("reduce: %v is no element type", t)
	case !op.validPrescale(t):
		return nil, fmt.Errorf("reduce: operation %q on %v: only sum and avg of floating-point numbers take a factor", op, t)
	case op.code != opNone:
		return nil, fmt.Errorf("reduce: operation %q is not defined for %v", op, t)
	}
	for made := range op.variants {
		if op.variants[made] != nil {
			return nil, fmt.Errorf("reduce: operation %q was made for %v, not for %v", op.name, Type(made), t)
		}
	}
	return nil, fmt.Errorf("reduce: operation %q has no kernel for %v", op.name, t)
}
