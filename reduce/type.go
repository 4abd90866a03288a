package reduce

import "fmt"

// Number is the constraint for the element types of the built-in operators. It includes bool, for
// the logical operators. [Op.Supports] reports whether an operator applies to a type.
//
// Named types based on uint16 satisfy Number, but the built-in operators reject all of them except
// [Float16] and [BFloat16]; see [TypeOf].
type Number interface {
	~int | ~int8 | ~int16 | ~int32 | ~int64 |
		~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64 |
		~float32 | ~float64 | ~complex64 | ~complex128 | ~bool
}

// Type identifies the element type of an untyped buffer. It is one of the constants below or an
// opaque type returned by [TypeOf]. A Go type has the same Type in every process that lays it out
// the same way, so ranks can exchange and compare Types. The zero Type is invalid.
type Type uint64

// The built-in element types.
const (
	Int8 Type = iota + 1
	Uint8
	Int16
	Uint16
	Int32
	Uint32
	Int64
	Uint64
	F16  // IEEE 754 binary16, Go type Float16
	BF16 // bfloat16, Go type BFloat16
	Float32
	Float64
	Bool // one byte, 0 or 1

	// Int128 is the accumulator for averages of 64-bit integers: two's complement, low word first.
	// It has no corresponding Go type, and Types does not list it.
	Int128

	Complex64
	Complex128

	// Int8Block is the type in which the values of a quantized sum travel; see [Op.Quantized]. One element
	// holds BlockElements values as signed bytes, followed by a float32 scale. A byte of 127 stands for the scale
	// itself. It has no corresponding Go type, and Types does not list it.
	Int8Block

	numTypes = iota + 1
)

var types = [numTypes]struct {
	name string
	size int
}{
	Int8:       {"int8", 1},
	Uint8:      {"uint8", 1},
	Int16:      {"int16", 2},
	Uint16:     {"uint16", 2},
	Int32:      {"int32", 4},
	Uint32:     {"uint32", 4},
	Int64:      {"int64", 8},
	Uint64:     {"uint64", 8},
	F16:        {"float16", 2},
	BF16:       {"bfloat16", 2},
	Float32:    {"float32", 4},
	Float64:    {"float64", 8},
	Bool:       {"bool", 1},
	Int128:     {"int128", 16},
	Complex64:  {"complex64", 8},
	Complex128: {"complex128", 16},
	Int8Block:  {"int8block", int8BlockSize},
}

// Types returns the built-in element types.
func Types() []Type {
	return []Type{
		Int8, Uint8, Int16, Uint16, Int32, Uint32, Int64, Uint64,
		F16, BF16, Float32, Float64, Bool, Complex64, Complex128,
	}
}

// Size returns the size of one element in bytes, or 0 if t is invalid.
func (t Type) Size() int {
	if t < numTypes {
		return types[t].size
	}
	return int(t >> opaqueSizeShift)
}

// Opaque reports whether t is a struct, an array or a named uint16 type. Opaque elements can be
// transferred and reduced with an operator from [Func], but not with a built-in operator.
func (t Type) Opaque() bool { return t>>opaqueSizeShift != 0 }

// Component returns the type of the real and imaginary parts if t is complex, and t otherwise.
func (t Type) Component() Type {
	switch t {
	case Complex64:
		return Float32
	case Complex128:
		return Float64
	}
	return t
}

// String returns the name of a built-in type, such as "float16", or a description of an
// opaque type.
func (t Type) String() string {
	switch {
	case t.builtin():
		return types[t].name
	case t == namedUint16:
		return "opaque(named uint16)"
	case t.Opaque():
		return fmt.Sprintf("opaque(%d bytes, layout %08x)", t.Size(), uint32(t))
	}
	return fmt.Sprintf("reduce.Type(%d)", uint64(t))
}

func (t Type) builtin() bool { return t > 0 && t < numTypes }

// isFloat reports whether t is F16, BF16, Float32 or Float64, which are consecutive.
func (t Type) isFloat() bool { return t >= F16 && t <= Float64 }

func (t Type) isComplex() bool { return t == Complex64 || t == Complex128 }
