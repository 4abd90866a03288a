package reduce

import "github.com/ringo-ccl/ringo/mem"

// bitwise returns the kernel for opAnd, opOr or opXor. It processes eight bytes at a time,
// regardless of the element type.
func bitwise(o opcode) Kernel {
	words, bytes := logic[uint64](o), logic[uint8](o)
	return func(dst, a, b []byte) {
		checkLengths(dst, a, b)
		words(mem.SliceOf[uint64](dst), mem.SliceOf[uint64](a), mem.SliceOf[uint64](b))
		n := len(dst) &^ 7
		bytes(dst[n:], a[n:], b[n:])
	}
}

func logic[T uint8 | uint64](o opcode) func(dst, a, b []T) {
	switch o {
	case opAnd:
		return func(dst, a, b []T) {
			a, b = a[:len(dst)], b[:len(dst)]
			for i := range dst {
				dst[i] = a[i] & b[i]
			}
		}
	case opOr:
		return func(dst, a, b []T) {
			a, b = a[:len(dst)], b[:len(dst)]
			for i := range dst {
				dst[i] = a[i] | b[i]
			}
		}
	}
	return func(dst, a, b []T) {
		a, b = a[:len(dst)], b[:len(dst)]
		for i := range dst {
			dst[i] = a[i] ^ b[i]
		}
	}
}
