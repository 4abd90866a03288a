package reduce

import "fmt"

// kernel computes dst[i] = a[i] ∘ b[i], rounded to the element type, where a comes from lower ranks
// than b. The slices must have the same length, a multiple of the element size, and may have any
// alignment. dst must be identical to a or b, or overlap neither.
//
// A kernel does not allocate or retain its arguments and is safe for concurrent use. It panics if
// the lengths differ, and with a [*PanicError] if a user-defined operator panics.
type kernel func(dst, a, b []byte)

// variant is one implementation of an operator for an element type.
type variant struct {
	// Name is "generic", "avx2", "avx512" or "neon".
	Name   string
	Kernel kernel
	blocks asmKernel // the part of Kernel for whole blocks, or nil
}

// InstructionSet returns the fastest implementation that this CPU and build support: "avx512", "avx2",
// "neon" or "generic".
func InstructionSet() string { return fastest(Sum.variants[Float32]).Name }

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
