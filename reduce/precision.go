package reduce

// precision is in which type sums grow, beside that of the elements.
type precision int8

const (
	narrow precision = iota - 1
	defaultPrecision
	wide
)

// String is what an operation's name has behind it.
func (p precision) String() string { return [...]string{"-narrow", "", "-wide"}[p-narrow] }

// Narrow returns op with each step rounded to the elements' own type. That is less exact, and faster where sums travel between
// ranks: they are shorter. Integers' averages wrap. It changes Sum, Prod and Avg only.
func (op Op) Narrow() Op { return op.withPrecision(narrow) }

// Wide returns op with sums that grow in a type one size wider than they do without it: float64 for float32 and for the half
// types. It changes Sum, Prod and Avg only, and nothing for other elements.
func (op Op) Wide() Op { return op.withPrecision(wide) }

func (op Op) withPrecision(p precision) Op {
	if op.accumulates() {
		op.precision = p
	}
	return op
}

// accumulates reports whether results of op need more room than its operands.
func (op Op) accumulates() bool { return op.Valid() && (op.code == opSum || op.code == opProd) }

// Accumulator returns the type in which contributions of type t are combined before the result is rounded to t, once: t itself
// if nothing would be lost in it, and where op is not defined. Sums that travel between ranks travel in it. They are combined by
// the Fold of op.Narrow() for that type, and Convert takes contributions to it and results back.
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
