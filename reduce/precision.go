package reduce

// precision selects the accumulator type relative to the element type.
type precision int8

const (
	narrow precision = iota - 1
	defaultPrecision
	wide
)

// String returns the suffix of the operator's name.
func (p precision) String() string { return [...]string{"-narrow", "", "-wide"}[p-narrow] }

// Narrow returns an operator that accumulates in the element type, rounding after every step. It is
// less accurate, but algorithms that forward partial results send fewer bytes. The sum in an
// integer average wraps on overflow. Narrow affects only Sum, Prod and Avg.
func (op Op) Narrow() Op { return op.withPrecision(narrow) }

// Wide returns an operator that accumulates float16, bfloat16 and float32 in float64, and complex64
// in complex128. It affects only Sum, Prod and Avg, and no other element types.
func (op Op) Wide() Op { return op.withPrecision(wide) }

func (op Op) withPrecision(p precision) Op {
	if op.accumulates() {
		op.precision = p
	}
	return op
}

// accumulates reports whether a result of op can need more range or precision than its operands.
func (op Op) accumulates() bool { return op.Valid() && (op.code == opSum || op.code == opProd) }

// Accumulator returns the type in which op reduces elements of type t before rounding the result to
// t. It returns t if op does not widen t or does not support it.
//
// The accumulator is also the wire datatype of partial results: [Convert] converts inputs to it and
// results from it, and op.Narrow() reduces the values in between.
func (op Op) Accumulator(t Type) Type {
	if !op.Supports(t) || !op.accumulates() || op.precision == narrow {
		return t
	}
	average := op.finish[t] != nil
	switch t {
	case F16, BF16:
		if op.precision == wide {
			return Float64
		}
		return Float32
	case Float32:
		if op.precision == wide {
			return Float64
		}
	case Complex64:
		if op.precision == wide {
			return Complex128
		}
	case Int8, Uint8, Int16, Uint16, Int32, Uint32:
		if average {
			return Int64
		}
	case Int64, Uint64:
		if average {
			return Int128
		}
	}
	return t
}
