package reduce

import (
	"errors"
	"fmt"
)

// Op is a reduction operator: it combines two elements into one. Ops are small, comparable values
// and are safe for concurrent use. The zero Op is invalid.
type Op struct {
	*definition
	precision precision
	scaled    bool    // Prescale was called
	factor    float64 // valid if scaled
}

// definition holds the implementations of an operator.
type definition struct {
	name        string
	code        opcode
	commutative bool

	// Built-in operators.
	variants [numTypes][]variant // slowest first; nil for an unsupported type
	finish   [numTypes]finisher  // nil unless the operator is Avg

	// User-defined operators.
	userType     Type
	userVariants []variant
	userErr      error // set if Func was given an invalid element type
}

// The built-in operators, all of which are commutative. Sum, Prod and Avg apply to integers and to
// floating-point and complex numbers; Min and Max to integers, floating-point numbers and bool;
// And, Or and Xor to integers and bool. The package documentation specifies overflow, NaNs and
// signed zeros.
var (
	Sum  = builtin("sum", opSum)
	Prod = builtin("prod", opProd)
	Min  = builtin("min", opMin)
	Max  = builtin("max", opMax)
	// Avg is Sum followed by one division by the number of ranks.
	Avg = builtinAverage()
	And = builtin("and", opAnd)
	Or  = builtin("or", opOr)
	Xor = builtin("xor", opXor)
)

// opcode identifies the elementwise operation of a built-in kernel.
type opcode uint8

const (
	opNone opcode = iota // user-defined or unsupported
	opSum
	opProd
	opMin
	opMax
	opAnd
	opOr
	opXor

	numOpcodes = iota
)

func (o opcode) isArithmetic() bool { return o == opSum || o == opProd }

func (o opcode) isBitwise() bool { return o == opAnd || o == opOr || o == opXor }

// forType returns the opcode that implements o for t, or opNone if o is not defined for t.
func (o opcode) forType(t Type) opcode {
	switch {
	case !o.definedFor(t):
		return opNone
	case t == Bool && o == opMin:
		return opAnd
	case t == Bool && o == opMax:
		return opOr
	}
	return o
}

// definedFor reports whether o applies to the built-in type t.
func (o opcode) definedFor(t Type) bool {
	switch {
	case t == Bool:
		return !o.isArithmetic()
	case t == Int128 || t == Int8Block:
		return o == opSum
	case t.isComplex():
		return o.isArithmetic()
	case t.isFloat():
		return !o.isBitwise()
	}
	return true
}

// builtin returns an operator with the kernels of o for every type that o is defined for.
func builtin(name string, o opcode) Op {
	d := &definition{name: name, code: o, commutative: true}
	for t := Type(1); t < numTypes; t++ {
		code := o.forType(t)
		if code == opNone {
			continue
		}

		kernelType := t
		if code == opSum {
			kernelType = t.Component() // complex sums use the floating-point kernels
		}
		generic := variant{Name: "generic", Kernel: genericKernel(code, kernelType)}
		d.variants[t] = append([]variant{generic}, vectorKernels(code, kernelType)...)
	}
	return Op{definition: d}
}

// builtinAverage returns a sum that has a final division for every type.
func builtinAverage() Op {
	op := builtin("avg", opSum)
	for t := Type(1); t < numTypes; t++ {
		if opSum.definedFor(t) {
			op.finish[t] = fastest(quotients(t.Component()))
		}
	}
	return op
}

// Ops returns the built-in operators, without their Narrow, Wide, Quantized and Prescale forms.
func Ops() []Op { return []Op{Sum, Prod, Min, Max, Avg, And, Or, Xor} }

// Valid reports whether op is a built-in operator or was created by [Func].
func (op Op) Valid() bool { return op.definition != nil }

// String returns a name such as "sum" or "sum-wide", or the one given to [Func]. Prescale appends
// "-scaled". The factor is omitted because ranks compare names and may use different factors.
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

// Base returns op without the effects of Narrow, Wide, Quantized and Prescale.
func (op Op) Base() Op { return Op{definition: op.definition} }

// Commutative reports whether a ∘ b = b ∘ a, in which case inputs need not be reduced in rank
// order. It returns false for the zero Op.
func (op Op) Commutative() bool { return op.Valid() && op.commutative }

// Supports reports whether op is defined for elements of type t.
func (op Op) Supports(t Type) bool {
	return op.Valid() && op.variantsFor(t) != nil && op.validPrescale(t)
}

// finisherFor returns the final step of op on t, which for Avg divides the sums in x by ranks, in place.
// It returns nil for other operators and for unsupported types. x holds whole elements at any
// alignment, and ranks must be at least 1.
func (op Op) finisherFor(t Type) finisher {
	if !op.Valid() || !t.builtin() {
		return nil
	}
	return op.finish[t]
}

// variantsFor returns the kernels of a valid op for t, slowest first, or nil if there are none.
func (op Op) variantsFor(t Type) []variant {
	switch {
	case t == op.userType:
		return op.userVariants
	case t < numTypes:
		return op.variants[t]
	}
	return nil
}

// lookup returns at least one kernel of op for t, or an error that explains why t is unsupported.
func (op Op) lookup(t Type) ([]variant, error) {
	if !op.Supports(t) {
		return nil, op.unsupportedError(t)
	}
	return op.variantsFor(t), nil
}

// unsupportedError explains why op does not support t.
func (op Op) unsupportedError(t Type) error {
	switch {
	case !op.Valid():
		return errors.New("reduce: the zero Op is invalid; use a built-in operator or reduce.Func")
	case op.userErr != nil:
		return fmt.Errorf("%w (operator %q)", op.userErr, op.name)
	case t.Size() == 0:
		return fmt.Errorf("reduce: invalid element type %v", t)
	case op.userDefined() && t != op.userType:
		return fmt.Errorf("reduce: operator %q was created for %v, not for %v", op.name, op.userType, t)
	}

	var hint string
	switch {
	case op.variantsFor(t) != nil: // there are kernels, so the prescale factor is the obstacle
		hint = ": only sum and avg of floating-point or complex numbers can be prescaled"
	case t == namedUint16:
		hint = ": a named uint16 type may hold integers, float16 or bfloat16; convert the slice with " +
			"mem.SliceOf[T](mem.Of(x).Bytes()), where T is uint16, reduce.Float16 or reduce.BFloat16"
	case t.Opaque():
		hint = ": structs and arrays need a user-defined operator; create one with reduce.Func"
	case t.isComplex():
		hint = ": complex numbers support only sum, prod and avg"
	}
	return fmt.Errorf("reduce: operator %q is not defined for %v%s", op, t, hint)
}

// userDefined reports whether op, which must be valid, was created by Func.
func (op Op) userDefined() bool { return op.code == opNone }

// Prescale returns an operator that multiplies this rank's input by factor, in the accumulator
// type, before reducing it, like NCCL's PreMulSum. Ranks may use different factors. Repeated calls
// multiply the factors. Only Sum and Avg of floating-point or complex numbers can be prescaled;
// using any other combination returns an error.
func (op Op) Prescale(factor float64) Op {
	if op.scaled {
		factor *= op.factor
	}
	op.scaled = true
	op.factor = factor
	return op
}

// Factor returns the prescale factor and true, or 1 and false if op is not prescaled.
func (op Op) Factor() (factor float64, scaled bool) {
	if !op.scaled {
		return 1, false
	}
	return op.factor, true
}

// Unscaled returns op without its prescale factor, for inputs that are already scaled.
func (op Op) Unscaled() Op {
	op.scaled = false
	op.factor = 0
	return op
}

// validPrescale reports whether op is either not prescaled or can be prescaled for t.
func (op Op) validPrescale(t Type) bool {
	if !op.scaled {
		return true
	}
	return op.code == opSum && t.Component().isFloat()
}
