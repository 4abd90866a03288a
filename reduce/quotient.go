package reduce

import "github.com/ringo-ccl/ringo/mem"

// finisher divides the sums in x by ranks, in place.
type finisher func(x []byte, ranks int)

// quotients returns the implementations of Avg's final division for t that this CPU supports,
// slowest first.
func quotients(t Type) []finisher {
	generic := genericQuotient(t)
	return append([]finisher{generic}, vectorQuotients(t, generic)...)
}

// genericQuotient returns the portable implementation of Avg's final division for t.
func genericQuotient(t Type) finisher {
	switch t {
	case Int8:
		return signedQuotient[int8]
	case Uint8:
		return unsignedQuotient[uint8]
	case Int16:
		return signedQuotient[int16]
	case Uint16:
		return unsignedQuotient[uint16]
	case Int32:
		return signedQuotient[int32]
	case Uint32:
		return unsignedQuotient[uint32]
	case Int64:
		return signedQuotient[int64]
	case Uint64:
		return unsignedQuotient[uint64]
	case F16:
		return float16Quotient
	case BF16:
		return bfloat16Quotient
	case Float32:
		return floatQuotient[float32]
	case Float64:
		return floatQuotient[float64]
	case Int8Block:
		return blockQuotient
	}
	return quotient128
}

// Integers are divided in 64 bits because the number of ranks may not fit in the element type.

func signedQuotient[T int8 | int16 | int32 | int64](x []byte, ranks int) {
	s := mem.SliceOf[T](x)
	for i := range s {
		s[i] = T(int64(s[i]) / int64(ranks))
	}
}

func unsignedQuotient[T uint8 | uint16 | uint32 | uint64](x []byte, ranks int) {
	s := mem.SliceOf[T](x)
	for i := range s {
		s[i] = T(uint64(s[i]) / uint64(ranks))
	}
}

func floatQuotient[T float](x []byte, ranks int) {
	s := mem.SliceOf[T](x)
	for i := range s {
		s[i] /= T(ranks)
	}
}

func float16Quotient(x []byte, ranks int) {
	s := mem.SliceOf[Float16](x)
	for i := range s {
		s[i] = NewFloat16(s[i].Float32() / float32(ranks))
	}
}

func bfloat16Quotient(x []byte, ranks int) {
	s := mem.SliceOf[BFloat16](x)
	for i := range s {
		s[i] = NewBFloat16(s[i].Float32() / float32(ranks))
	}
}
