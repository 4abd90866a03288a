package reducetest

import (
	"encoding/binary"
	"math/rand/v2"

	"github.com/ringo-ccl/ringo/reduce"
)

// values generates test operands of one type.
type values struct {
	typ     reduce.Type // the element type, or its component type if it is complex
	parts   int         // values of typ per element
	special []uint64    // bits of the edge cases of typ
	rand    *rand.Rand
}

func newValues(typ reduce.Type, random *rand.Rand) *values {
	part := typ.Component()
	return &values{
		typ:     part,
		parts:   typ.Size() / part.Size(),
		special: special(part),
		rand:    random,
	}
}

// layout is the number of fraction and exponent bits of a floating point type.
type layout struct{ fraction, exponent int }

// signBit returns the mask of the sign. The bits below it sort like the magnitudes.
func (l layout) signBit() uint64 { return 1 << (l.fraction + l.exponent) }

// bias returns the exponent field of 1.0.
func (l layout) bias() uint64 { return 1<<(l.exponent-1) - 1 }

// infinity returns the bits of +Inf: the largest exponent and a zero fraction.
func (l layout) infinity() uint64 { return (1<<l.exponent - 1) << l.fraction }

var layouts = map[reduce.Type]layout{
	reduce.F16:     {10, 5},
	reduce.BF16:    {7, 8},
	reduce.Float32: {23, 8},
	reduce.Float64: {52, 11},
}

// special returns the bit patterns of the edge cases of typ.
func special(typ reduce.Type) []uint64 {
	if typ == reduce.Bool {
		return []uint64{0, 1}
	}
	if l, isFloat := layouts[typ]; isFloat {
		return specialFloats(l)
	}

	sign := uint64(1) << (8*typ.Size() - 1)
	return []uint64{
		0, 1, 2, 3, 0x55,
		sign - 1, sign, sign + 1, // around the signed overflow
		2*sign - 1, 2*sign - 2, // -1 and -2, or the largest unsigned values
	}
}

// specialFloats returns the bit patterns of the edge cases of a floating-point type, in both signs.
func specialFloats(l layout) []uint64 {
	unit := uint64(1) << l.fraction // the lowest bit of the exponent
	infinity := l.infinity()
	one := l.bias() * unit

	var bits []uint64
	for _, magnitude := range []uint64{
		0, 1, unit / 2, unit - 1, unit, // zero, subnormals, the smallest normal
		one, one + 1, one + unit, // 1, its successor, 2
		infinity - unit, infinity - 1, infinity, // large, the largest, infinity
		infinity + 1, infinity + unit/2, infinity + unit - 1, // signaling NaN, quiet NaNs
	} {
		bits = append(bits, magnitude, magnitude|l.signBit())
	}
	return bits
}

// isNaN reports whether bits are a NaN of typ.
func isNaN(typ reduce.Type, bits uint64) bool {
	l, isFloat := layouts[typ]
	if !isFloat {
		return false
	}
	magnitude := bits & (l.signBit() - 1)
	return magnitude > l.infinity()
}

// random returns n elements with random bits. Bool elements are 0 or 1.
func (v *values) random(n int) []byte {
	b := make([]byte, n*v.parts*v.typ.Size())
	for i := range b {
		b[i] = byte(v.rand.Uint32())
		if v.typ == reduce.Bool {
			b[i] &= 1
		}
	}
	return b
}

// mixed returns n random elements, about a quarter of which are edge cases.
func (v *values) mixed(n int) []byte {
	b := v.random(n)
	for i := range n * v.parts {
		if v.rand.IntN(4) == 0 {
			edgeCase := v.special[v.rand.IntN(len(v.special))]
			putBits(v.typ, b, i, edgeCase)
		}
	}
	return b
}

// summands is like mixed, but half of the floating-point values have a magnitude between 1 and 16,
// so that all their bits affect a sum.
func (v *values) summands(n int) []byte {
	b := v.mixed(n)
	l, isFloat := layouts[v.typ]
	if !isFloat {
		return b
	}

	for i := range n * v.parts {
		if v.rand.IntN(2) == 0 {
			sign := v.rand.Uint64N(2) * l.signBit()
			exponent := l.bias() + v.rand.Uint64N(4)
			fraction := v.rand.Uint64N(1 << l.fraction)
			putBits(v.typ, b, i, sign|exponent<<l.fraction|fraction)
		}
	}
	return b
}

// pairs returns all pairs of special values.
func (v *values) pairs() (a, b []byte) {
	n := len(v.special)
	a = make([]byte, n*n*v.typ.Size())
	b = make([]byte, n*n*v.typ.Size())
	for i := range n * n {
		putBits(v.typ, a, i, v.special[i/n])
		putBits(v.typ, b, i, v.special[i%n])
	}
	return a, b
}

// bitsAt returns element i of b.
func bitsAt(typ reduce.Type, b []byte, i int) uint64 {
	b = b[i*typ.Size():]
	switch typ.Size() {
	case 1:
		return uint64(b[0])
	case 2:
		return uint64(binary.NativeEndian.Uint16(b))
	case 4:
		return uint64(binary.NativeEndian.Uint32(b))
	}
	return binary.NativeEndian.Uint64(b)
}

// putBits sets element i of b to the low bits of x.
func putBits(typ reduce.Type, b []byte, i int, x uint64) {
	b = b[i*typ.Size():]
	switch typ.Size() {
	case 1:
		b[0] = byte(x)
	case 2:
		binary.NativeEndian.PutUint16(b, uint16(x))
	case 4:
		binary.NativeEndian.PutUint32(b, uint32(x))
	default:
		binary.NativeEndian.PutUint64(b, x)
	}
}
