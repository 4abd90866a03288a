package reduce

import "fmt"

// Kernel computes dst[i] = a[i] ∘ b[i], rounded to the element type, where a comes from lower ranks
// than b. The slices must have the same length, a multiple of the element size, and may have any
// alignment. dst must be identical to a or b, or overlap neither.
//
// A Kernel does not allocate or retain its arguments and is safe for concurrent use. It panics if
// the lengths differ, and with a [*PanicError] if a user-defined operator panics.
type Kernel func(dst, a, b []byte)

// Variant is one implementation of an operator for an element type.
type Variant struct {
	// Name is "generic", "avx2", "avx512" or "neon".
	Name   string
	Kernel Kernel
}

// Kernel returns the fastest kernel of op for t on this CPU. It returns an error if op or t is
// invalid or if op does not support t. It allocates only on error.
func (op Op) Kernel(t Type) (Kernel, error) {
	variants, err := op.lookup(t)
	if err != nil {
		return nil, err
	}
	return fastest(variants).Kernel, nil
}

// Variants returns the implementations of op for t that this CPU supports, slowest first, for use
// in tests and benchmarks. It returns nil if op does not support t.
func Variants(op Op, t Type) []Variant {
	variants, err := op.lookup(t)
	if err != nil {
		return nil
	}
	return append([]Variant(nil), variants...)
}

// fastest returns the last of one or more implementations. This package lists them slowest first.
func fastest[T any](implementations []T) T { return implementations[len(implementations)-1] }

// checkLengths panics when a kernel's operands differ in length.
func checkLengths(dst, a, b []byte) {
	if len(a) != len(dst) || len(b) != len(dst) {
		panicLengths(len(dst), len(a), len(b))
	}
}

// panicLengths is separate, so that checkLengths can be inlined.
//
//go:noinline
func panicLengths(dst, a, b int) {
	//nolint:forbidigo // mismatched operands are a programmer error
	panic(fmt.Sprintf("reduce: operand lengths differ: dst has %d bytes, inputs have %d and %d", dst, a, b))
}
