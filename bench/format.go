package bench

import (
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// format returns the value and raw bytes of the single element in b.
func (p pattern) format(b []byte) string {
	var value any
	switch p.typ {
	case reduce.F16:
		value = mem.SliceOf[reduce.Float16](b)[0].Float32()
	case reduce.BF16:
		value = mem.SliceOf[reduce.BFloat16](b)[0].Float32()
	case reduce.Float32:
		value = mem.SliceOf[float32](b)[0]
	case reduce.Float64:
		value = mem.SliceOf[float64](b)[0]
	case reduce.Complex64:
		value = mem.SliceOf[complex64](b)[0]
	case reduce.Complex128:
		value = mem.SliceOf[complex128](b)[0]
	default:
		value = p.decodeInteger(b)
	}
	return fmt.Sprintf("%v (bytes %x)", value, b)
}

// decodeInteger returns the single element in b as an int64 or uint64.
func (p pattern) decodeInteger(b []byte) any {
	var value uint64
	switch len(b) {
	case 1:
		value = uint64(b[0])
	case 2:
		value = uint64(mem.SliceOf[uint16](b)[0])
	case 4:
		value = uint64(mem.SliceOf[uint32](b)[0])
	case 8:
		value = mem.SliceOf[uint64](b)[0]
	}
	if unused := 64 - 8*len(b); strings.HasPrefix(p.typ.String(), "int") {
		return int64(value<<unused) >> unused
	}
	return value
}
