package gomlx

import (
	"encoding"
	"encoding/gob"
	"fmt"
	"math"
	"reflect"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
)

// values holds the pointers that the program has passed to Resume.
type values []reflect.Value

// An encodedValue is a declared value in the state's header.
type encodedValue struct {
	Type string // see describeType
	Data []byte
}

// checkValue returns an error unless all that pointer refers to can be restored.
func checkValue(pointer any) error {
	v := reflect.ValueOf(pointer)
	if v.Kind() != reflect.Pointer || v.IsNil() {
		return fmt.Errorf("it is a %T, want a non-nil pointer", pointer)
	}
	if _, err := describeType(v.Type(), map[reflect.Type]bool{}); err != nil {
		return err
	}
	if inner := innerPointer(v.Elem()); inner != nil {
		return fmt.Errorf("it holds a %v, whose target would not be restored; declare that pointer itself", inner)
	}

	_, err := allreduce.MarshalValue(pointer)
	return err
}

func (list values) encode() ([]encodedValue, error) {
	encoded := make([]encodedValue, len(list))
	for i, pointer := range list {
		data, err := allreduce.MarshalValue(pointer.Interface())
		if err != nil {
			return nil, invalidf("declared value %d: %v", i+1, err)
		}
		encoded[i] = encodedValue{Type: typeOf(pointer), Data: data}
	}
	return encoded, nil
}

// decode sets the values from the result of encode in another process. After an error, it has changed none.
func (list values) decode(encoded []encodedValue) error {
	if len(encoded) != len(list) {
		return fmt.Errorf("the state has %d values, but the program declares %d", len(encoded), len(list))
	}

	// Decode into new values, so that an error leaves those of the program as they are.
	decoded := make(values, len(list))
	for i, pointer := range list {
		if own := typeOf(pointer); own != encoded[i].Type {
			return fmt.Errorf("value %d is a %s in the state, but a %s in the program", i+1, encoded[i].Type, own)
		}
		decoded[i] = reflect.New(pointer.Type().Elem())
		if err := allreduce.UnmarshalValue(encoded[i].Data, decoded[i].Interface()); err != nil {
			return fmt.Errorf("value %d: %w", i+1, err)
		}
	}

	for i, pointer := range list {
		if exactHash(pointer) != exactHash(decoded[i]) { // keep an equal value, whose slices and maps the program may share
			pointer.Elem().Set(decoded[i].Elem())
		}
	}
	return nil
}

// checksum identifies the current values. It is 0 if there are none.
func (list values) checksum() uint32 {
	var sum uint64
	for i, pointer := range list {
		sum += combine(uint64(i), exactHash(pointer))
	}
	return uint32(sum ^ sum>>32)
}

// counters returns a hash of all counters: the integers, booleans and strings among the declared values and
// their struct fields, and the maps of such values. Floats and slices are not counters. The hash is 0 if the
// program has declared no counters.
func (list values) counters() (sum uint64) {
	for _, pointer := range list {
		sum = addCounters(sum, pointer.Elem())
	}
	return sum
}

func addCounters(sum uint64, v reflect.Value) uint64 {
	switch {
	case isCounter(v.Type()) || (v.Kind() == reflect.Map && isCounter(v.Type().Elem())):
		return combine(sum, hash(v))
	case v.Kind() == reflect.Struct && !encodesItself(v.Type()):
		for _, value := range v.Fields() {
			sum = addCounters(sum, value)
		}
	}
	return sum
}

func isCounter(t reflect.Type) bool {
	return (t.Kind() >= reflect.Bool && t.Kind() <= reflect.Uintptr) || t.Kind() == reflect.String
}

// A field is a declared value or, if that is a struct, one of its fields at any depth.
type field struct {
	Name string
	Hash uint64
}

func (list values) fields() (fields []field) {
	for i, pointer := range list {
		fields = appendFields(fields, fmt.Sprint("value ", i+1), pointer.Elem())
	}
	return fields
}

func appendFields(fields []field, name string, v reflect.Value) []field {
	if v.Kind() != reflect.Struct || encodesItself(v.Type()) {
		return append(fields, field{Name: name, Hash: hash(v)})
	}

	for f, value := range v.Fields() {
		fields = appendFields(fields, "field "+f.Name+" of "+name, value)
	}
	return fields
}

// exactHash returns the same result for a value and its decoded copy, and distinguishes the values that arrive
// differently.
func exactHash(v reflect.Value) uint64 { return combine(hash(v), hashForm(v)) }

// hashForm covers what hash ignores: whether a pointer, slice or map is nil, the type in an interface, the sign of a
// zero, and the zone of a time.
func hashForm(v reflect.Value) (sum uint64) {
	if v.Type().PkgPath() != "" && encodesItself(v.Type()) {
		if zone := zoneOf(v); zone != time.UTC && zone != time.Local { // the local zone may arrive as one without a name
			return hashBytes([]byte(zone.String()))
		}
		return 0
	}

	const notNil = 1
	switch v.Kind() {
	case reflect.Float32, reflect.Float64:
		return math.Float64bits(v.Float())
	case reflect.Complex64, reflect.Complex128:
		return combine(math.Float64bits(real(v.Complex())), math.Float64bits(imag(v.Complex())))
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			return combine(hashBytes([]byte(v.Elem().Type().String())), hashForm(v.Elem()))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Field(i).CanInterface() {
				sum = combine(sum, hashForm(v.Field(i)))
			}
		}
	case reflect.Slice, reflect.Array:
		if v.Kind() == reflect.Slice && !v.IsNil() {
			sum = notNil
			if v.Type().Elem().Kind() <= reflect.Complex128 { // hash covers all bits of the elements
				return sum
			}
		}
		for i := range v.Len() {
			sum = combine(sum, hashForm(v.Index(i)))
		}
	case reflect.Map:
		if !v.IsNil() {
			sum = notNil
		}
		for key, element := range v.Seq2() {
			sum += combine(exactHash(key), hashForm(element))
		}
	}
	return sum
}

// zoneOf returns the zone of v if it is a time or embeds one, and otherwise UTC.
func zoneOf(v reflect.Value) *time.Location {
	if v.Kind() != reflect.Struct {
		return time.UTC
	}
	if t, isTime := reflect.TypeAssert[time.Time](v); isTime {
		return t.Location()
	}

	for f, value := range v.Fields() {
		if f.Anonymous && f.IsExported() && encodesItself(f.Type) {
			return zoneOf(value)
		}
	}
	return time.UTC
}

// hash returns the same result for values that encoding/gob alone treats as equal. Hashing the encoding would not
// work, because gob lists the entries of a map in random order. Zero and empty values have the hash 0, since
// gob omits them.
//
// Checkpoints hold the hashes of fields, so hash is part of their format.
func hash(v reflect.Value) uint64 {
	switch kind := v.Kind(); {
	case v.IsZero():
		return 0
	case kind == reflect.Pointer || kind == reflect.Interface:
		return hash(v.Elem())
	case v.Type().PkgPath() != "" && encodesItself(v.Type()): // only a defined type has methods
		// Subtract the hash of the zero value, so that a value with the same encoding also gets the hash 0. A big.Int
		// that has been reset is an example, although IsZero is false for it.
		return hashBytes(marshal(v)) - hashBytes(marshal(reflect.Zero(v.Type())))
	case kind == reflect.Struct:
		return hashStruct(v)
	case kind == reflect.Slice || kind == reflect.Array:
		return hashList(v)
	case kind == reflect.Map:
		return hashMap(v)
	case kind == reflect.String:
		return hashBytes([]byte(v.String()))
	case v.CanInt():
		return uint64(v.Int())
	case v.CanUint():
		return v.Uint()
	case v.CanFloat():
		return math.Float64bits(v.Float())
	case v.CanComplex():
		return combine(math.Float64bits(real(v.Complex())), math.Float64bits(imag(v.Complex())))
	}
	return 1 // true, or something that gob omits
}

func hashStruct(v reflect.Value) (sum uint64) {
	for i := range v.NumField() {
		if !v.Field(i).CanInterface() { // gob omits it
			continue
		}
		if h := hash(v.Field(i)); h != 0 {
			sum += combine(uint64(i), h)
		}
	}
	return sum
}

func hashList(v reflect.Value) (sum uint64) {
	// Hash a slice of numbers as one block of bytes. The values are hashed in each step, and may be large, such as
	// a selection of samples or a copy of the weights.
	element := v.Type().Elem()
	isNumber := element.Kind() >= reflect.Bool && element.Kind() <= reflect.Complex128
	if v.Kind() == reflect.Slice && isNumber && !encodesItself(element) {
		size := v.Len() * int(element.Size())
		return hashBytes(reflect.SliceAt(reflect.TypeFor[byte](), v.UnsafePointer(), size).Bytes())
	}

	for i := range v.Len() {
		sum += combine(uint64(i), hash(v.Index(i)))
	}
	return sum
}

func hashMap(v reflect.Value) (sum uint64) {
	for key, element := range v.Seq2() {
		sum += combine(hash(key), hash(element))
	}
	return sum
}

func hashBytes(data []byte) uint64 { return uint64(len(data))<<32 | uint64(updateCRC32(0, data)) }

// combine returns a hash of an ordered pair.
func combine(x, y uint64) uint64 { return mix(mix(x+1) + y) }

// mix is the output function of SplitMix64.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// encodesItself reports whether encoding/gob calls a method of t instead of copying its fields.
func encodesItself(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return pointer.Implements(reflect.TypeFor[gob.GobEncoder]()) || pointer.Implements(reflect.TypeFor[encoding.BinaryMarshaler]())
}

// marshal returns the result of v's GobEncode or MarshalBinary method. It ignores an error, because
// values.encode reports the same one.
func marshal(v reflect.Value) (data []byte) {
	pointer := reflect.New(v.Type())
	pointer.Elem().Set(v)

	switch encoder := pointer.Interface().(type) {
	case gob.GobEncoder:
		data, _ = encoder.GobEncode()
	case encoding.BinaryMarshaler:
		data, _ = encoder.MarshalBinary()
	}
	return data
}

// typeOf is describeType for a pointer that has passed checkValue.
func typeOf(pointer reflect.Value) string {
	text, _ := describeType(pointer.Type().Elem(), map[reflect.Type]bool{})
	return text
}

// describeType returns a description of the structure of t. Comparing descriptions detects that a declared type
// has changed, which encoding/gob would not: it ignores the fields that only one side has. describeType returns
// an error for a field that gob skips even while that field is zero, so that Resume fails and not a later checkpoint.
// enclosing holds the types that contain t, to end the recursion. Checkpoints hold the description.
func describeType(t reflect.Type, enclosing map[reflect.Type]bool) (string, error) {
	if encodesItself(t) || enclosing[t] {
		return t.Name(), nil
	}
	enclosing[t] = true
	defer delete(enclosing, t)

	var names []string
	var parts []reflect.Type
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		names = []string{""}
		parts = []reflect.Type{t.Elem()}
	case reflect.Map:
		names = []string{"", ""}
		parts = []reflect.Type{t.Key(), t.Elem()}
	case reflect.Struct:
		for f := range t.Fields() {
			if !f.IsExported() || f.Type.Kind() == reflect.Func || f.Type.Kind() == reflect.Chan {
				return "", fmt.Errorf("field %s would not be copied; declare only exported fields that hold data", f.Name)
			}
			names = append(names, f.Name+" ")
			parts = append(parts, f.Type)
		}
	default:
		return t.Kind().String(), nil
	}

	for i, part := range parts {
		text, err := describeType(part, enclosing)
		if err != nil {
			return "", err
		}
		names[i] += text
	}
	return fmt.Sprintf("%v{%s}", t.Kind(), strings.Join(names, "; ")), nil
}

// innerPointer returns the type of a non-nil pointer in v or its struct fields, or nil if there is none.
// It does not look into structs that encode themselves, such as time.Time.
//
// Resume rejects such a pointer. Loading the state would replace it, and any copy that the program holds would
// still point to the old data. Writing through the pointer instead would be wrong too, because the running job
// may have changed its own pointer to refer to another object.
func innerPointer(v reflect.Value) reflect.Type {
	if v.Kind() == reflect.Pointer && !v.IsNil() {
		return v.Type()
	}
	if v.Kind() != reflect.Struct || encodesItself(v.Type()) {
		return nil
	}

	for _, value := range v.Fields() {
		if t := innerPointer(value); t != nil {
			return t
		}
	}
	return nil
}
