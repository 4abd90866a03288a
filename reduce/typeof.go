package reduce

import (
	"fmt"
	"hash/fnv"
	"io"
	"math"
	"math/bits"
	"reflect"
	"strings"
	"sync"
)

// An opaque Type holds the element size in its high 32 bits and a layout hash in its low 32 bits.
// Ranks exchange Types, so this encoding and the output of writeLayout are part of the wire format.
const (
	opaqueSizeShift = 32
	maxOpaqueSize   = math.MaxInt32

	// namedUint16 is the Type of all named uint16 types other than Float16 and BFloat16.
	namedUint16 Type = 2 << opaqueSizeShift
)

// TypeOf returns the Type of elements of Go type T. It returns 0 if T cannot be an element type;
// [CheckType] gives the reason.
//
//   - Numbers and bool, including named types, map to the built-in Type of their underlying type.
//     int, uint and uintptr map to the integer Type of the same width.
//   - Structs and arrays map to an opaque Type that encodes their size and a hash of their layout.
//     The hash covers field types, offsets and array lengths, but not names. Elements are
//     transferred as raw bytes, including any padding.
//   - Named types based on uint16, other than [Float16] and [BFloat16], map to an opaque Type.
//
// The last rule exists because "type ID uint16", "type H reduce.BFloat16" and another library's
// float16 are indistinguishable at run time, and summing floating-point bits as integers would give
// wrong results silently. To use a built-in operator, declare the type as an alias, or view the
// slice as uint16, Float16 or BFloat16 without copying it:
//
//	halves := mem.SliceOf[reduce.Float16](mem.Of(x).Bytes())
//
// TypeOf does not allocate, except the first time it sees a struct, array or invalid type.
func TypeOf[T any]() Type {
	switch any((*T)(nil)).(type) {
	case *int8:
		return Int8
	case *uint8:
		return Uint8
	case *int16:
		return Int16
	case *uint16:
		return Uint16
	case *int32:
		return Int32
	case *uint32:
		return Uint32
	case *int64:
		return Int64
	case *uint64:
		return Uint64
	case *int:
		return intType
	case *uint:
		return uintType
	case *Float16:
		return F16
	case *BFloat16:
		return BF16
	case *float32:
		return Float32
	case *float64:
		return Float64
	case *bool:
		return Bool
	}
	return reflectTypeOf(reflect.TypeFor[T]())
}

// reflectTypeOf returns the Type of t, which TypeOf does not list.
func reflectTypeOf(t reflect.Type) Type {
	if scalar := scalarTypes[t.Kind()]; scalar != 0 {
		return scalar
	}
	return inspect(t).typ
}

// CheckType returns an error if T cannot be an element type: if it contains pointers (including
// strings, slices, maps, channels, functions and interfaces), has size zero, or occupies 2 GiB or
// more. The error names the first field that contains a pointer.
func CheckType[T any]() error {
	if TypeOf[T]() != 0 {
		return nil
	}
	return inspect(reflect.TypeFor[T]()).err
}

// intType and uintType are the Types of int and uint on this architecture. bits.UintSize/64 is 1 if
// they have 64 bits, and 0 if they have 32.
const (
	intType  = Int32 + (Int64-Int32)*(bits.UintSize/64)
	uintType = Uint32 + (Uint64-Uint32)*(bits.UintSize/64)
)

// scalarTypes maps a kind to its Type, or to 0 if it is not a number or bool.
var scalarTypes = [32]Type{
	reflect.Bool:       Bool,
	reflect.Int:        intType,
	reflect.Int8:       Int8,
	reflect.Int16:      Int16,
	reflect.Int32:      Int32,
	reflect.Int64:      Int64,
	reflect.Uint:       uintType,
	reflect.Uint8:      Uint8,
	reflect.Uint16:     namedUint16, // except for uint16Types
	reflect.Uint32:     Uint32,
	reflect.Uint64:     Uint64,
	reflect.Uintptr:    uintType,
	reflect.Float32:    Float32,
	reflect.Float64:    Float64,
	reflect.Complex64:  Complex64,
	reflect.Complex128: Complex128,
}

// uint16Types holds the types of kind Uint16 that are not opaque.
var uint16Types = map[reflect.Type]Type{
	reflect.TypeFor[uint16]():   Uint16,
	reflect.TypeFor[Float16]():  F16,
	reflect.TypeFor[BFloat16](): BF16,
}

// typeInfo is a cached result of opaqueType.
type typeInfo struct {
	typ Type
	err error
}

var typeCache sync.Map // reflect.Type to *typeInfo

// inspect returns the result of opaqueType(t), computing it on first use.
func inspect(t reflect.Type) *typeInfo {
	info, ok := typeCache.Load(t)
	if !ok {
		typ, err := opaqueType(t)
		info, _ = typeCache.LoadOrStore(t, &typeInfo{typ, err})
	}
	return info.(*typeInfo)
}

// pointerAdvice ends the error for a type with pointers.
const pointerAdvice = "use only numbers, bools, arrays and structs, or copy such values with allreduce.BroadcastValue, " +
	"GatherValue, AllGatherValue, SendValue and RecvValue, or Exchange"

// opaqueType validates t and encodes its size and layout.
func opaqueType(t reflect.Type) (Type, error) {
	if t.Size() == 0 || t.Size() > maxOpaqueSize {
		return 0, fmt.Errorf("reduce: invalid element type %v: size is %d bytes, want 1 to %d", t, t.Size(), maxOpaqueSize)
	}

	hash := fnv.New32a()
	if err := writeLayout(hash, t, ""); err != nil {
		return 0, fmt.Errorf("reduce: invalid element type %v: %w; %s", t, err, pointerAdvice)
	}
	return Type(t.Size())<<opaqueSizeShift | Type(hash.Sum32()), nil
}

// writeLayout writes a description of t's memory layout, such as "{0:float64;8:[2]int32;}", to w.
// It returns an error if t contains pointers. path locates t within the element type.
func writeLayout(w io.Writer, t reflect.Type, path string) error {
	if scalar := scalarTypes[t.Kind()]; scalar != 0 {
		if exact, ok := uint16Types[t]; ok {
			scalar = exact
		}
		fmt.Fprint(w, scalar)
		return nil
	}

	switch t.Kind() {
	case reflect.Array:
		fmt.Fprintf(w, "[%d]", t.Len())
		return writeLayout(w, t.Elem(), path+"[0]")
	case reflect.Struct:
		return writeStructLayout(w, t, path)
	}

	// All other kinds are or contain pointers.
	if inStruct := strings.Contains(path, "."); inStruct {
		return fmt.Errorf("field %s of type %v contains pointers", strings.TrimPrefix(path, "."), t)
	}
	return fmt.Errorf("%v contains pointers", t)
}

// writeStructLayout is writeLayout for a struct. It writes the offset and layout of each field.
func writeStructLayout(w io.Writer, t reflect.Type, path string) error {
	fmt.Fprint(w, "{")
	for i := range t.NumField() {
		field := t.Field(i)
		if field.Type.Size() == 0 {
			continue // a marker such as [0]func() holds no data
		}

		fmt.Fprintf(w, "%d:", field.Offset)
		if err := writeLayout(w, field.Type, path+"."+field.Name); err != nil {
			return err
		}
		fmt.Fprint(w, ";")
	}
	fmt.Fprint(w, "}")
	return nil
}
