package reduce

import "github.com/ringo-ccl/ringo/internal/sys/preempt"

// asmKernel computes dst = a ∘ b over n bytes, a multiple of blockSize.
type asmKernel func(dst, a, b *byte, n int)

// instructionSet holds the assembly kernels for one instruction set. An operation without an entry falls back
// to a slower instruction set or to portable Go. The runtime cannot preempt assembly, so callers pass a
// kernel at most preempt.MaxBytes at a time.
type instructionSet struct {
	name      string
	supported bool // by this CPU

	kernels [numOpcodes][numTypes]asmKernel
	bitwise [numOpcodes]asmKernel // independent of the element type

	// Avg's final division of n bytes, a multiple of blockSize. A type is in at most one table.
	quotient32 [numTypes]func(x *byte, n int, by float32)
	quotient64 [numTypes]func(x *byte, n int, by float64)

	// Keyed by element type and accumulator type.
	sums map[[2]Type]sumFunc
	// Keyed by source type and destination type. n counts elements and is a multiple of stride.
	converts map[[2]Type]func(dst, src *byte, n int, factor float32)

	blocks *blockKernels // nil if there are none
}

// vectorKernels returns the assembly variants of o for t that this CPU supports.
func vectorKernels(o opcode, t Type) []variant {
	var found []variant
	for _, set := range instructionSets {
		if k := set.kernel(o, t); k != nil && set.supported {
			found = append(found, variant{Name: set.name, Kernel: k, blocks: set.asmKernel(o, t)})
		}
	}
	return found
}

// kernel returns the kernel of o for t, or nil if set has none. o must be defined for t.
func (set *instructionSet) kernel(o opcode, t Type) kernel {
	if t == Int8Block && set.blocks != nil {
		return set.blocks.sumKernel()
	}

	asm := set.asmKernel(o, t)
	if asm == nil {
		return nil
	}
	return asm.withTail(genericKernel(o, t))
}

// asmKernel returns the assembly for whole blocks of an operator and a type, or nil.
func (set *instructionSet) asmKernel(o opcode, t Type) asmKernel {
	if o.isBitwise() {
		return set.bitwise[o]
	}
	return set.kernels[o][t]
}

// withTail returns a kernel that runs k on whole blocks and tail on the remainder.
func (k asmKernel) withTail(tail kernel) kernel {
	return func(dst, a, b []byte) {
		checkLengths(dst, a, b)
		n := len(dst) &^ (blockSize - 1) // in whole blocks
		for off := 0; off < n; off += preempt.MaxBytes {
			k(&dst[off], &a[off], &b[off], min(preempt.MaxBytes, n-off))
			preempt.Point()
		}
		if n < len(dst) {
			tail(dst[n:], a[n:], b[n:])
		}
	}
}

// vectorQuotients returns the assembly implementations of Avg's final division for t. They call
// tail for a partial last block.
func vectorQuotients(t Type, tail finisher) []finisher {
	var found []finisher
	for _, set := range instructionSets {
		if !set.supported {
			continue
		}
		if asm := set.quotient32[t]; asm != nil {
			found = append(found, quotientWithTail(asm, tail))
		}
		if asm := set.quotient64[t]; asm != nil {
			found = append(found, quotientWithTail(asm, tail))
		}
	}
	return found
}

// quotientWithTail returns a finisher that runs asm on whole blocks and tail on the remainder.
func quotientWithTail[T float](asm func(x *byte, n int, by T), tail finisher) finisher {
	return func(x []byte, ranks int) {
		n := len(x) &^ (blockSize - 1) // in whole blocks
		for off := 0; off < n; off += preempt.MaxBytes {
			asm(&x[off], min(preempt.MaxBytes, n-off), T(ranks))
			preempt.Point()
		}
		tail(x[n:], ranks)
	}
}

// vectorSums returns the assembly functions that sum inputs of type t in accumulators of type acc.
func vectorSums(t, acc Type) []sumFunc {
	var found []sumFunc
	for _, set := range instructionSets {
		asm := set.sums[[2]Type{t, acc}]
		if asm != nil && set.supported {
			found = append(found, asm)
		}
	}
	return found
}

// stride is the granularity of the assembly conversions, in elements.
const stride = 32

// convertPiece is the number of elements per call of an assembly conversion, whose widest type is
// float32.
const convertPiece = preempt.MaxBytes / 4

// vectorConversions returns the assembly implementations of Convert. They call tail for a partial
// last stride.
func vectorConversions(to, from Type, tail converter) []converter {
	var found []converter
	for _, set := range instructionSets {
		if c := set.converter(to, from, tail); c != nil && set.supported {
			found = append(found, c)
		}
	}
	return found
}

// converter is like vectorConversions for one instruction set. It returns nil if set has no such conversion.
func (set *instructionSet) converter(to, from Type, tail converter) converter {
	if (to == Int8Block || from == Int8Block) && set.blocks != nil {
		return set.blocks.converter(to, from, tail)
	}

	asm := set.converts[[2]Type{from, to}]
	if asm == nil {
		return nil
	}
	return func(dst, src []byte, factor float64) {
		elements := len(dst) / to.Size()
		n := elements &^ (stride - 1) // in whole strides
		for i := 0; i < n; i += convertPiece {
			asm(&dst[i*to.Size()], &src[i*from.Size()], min(convertPiece, n-i), float32(factor))
			preempt.Point()
		}

		switch last := elements - stride; {
		case n == elements:
		case last > 0 && &dst[0] != &src[0]: // converting some elements twice is faster than the scalar loop
			asm(&dst[last*to.Size()], &src[last*from.Size()], stride, float32(factor))
		default:
			tail(dst[n*to.Size():], src[n*from.Size():], factor)
		}
	}
}
