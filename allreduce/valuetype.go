package allreduce

import (
	"encoding"
	"encoding/gob"
	"fmt"
	"hash/fnv"
	"io"
	"reflect"
	"sync"
)

// A valueType describes the Go type of a value that ranks exchange.
//
// gob accepts any two structs that have a field in common, and ignores their other fields. The ranks therefore compare
// their types themselves. id and label are part of the wire format.
type valueType struct {
	id    uint64 // a hash of the name and the structure
	label string // the name and the id, since two programs may give different types the same name

	// isUnbounded reports whether the type allows values of any depth, because it contains itself or an interface.
	// Only such a value can have a cycle.
	isUnbounded bool
	// encodesItself reports whether gob calls a method of the type instead of looking into it.
	encodesItself bool
	// fields holds the indexes of the exported fields of a struct.
	fields []int
}

// maxTypeName limits the name in a label. The name of an anonymous struct lists all its fields.
const maxTypeName = 200

var valueTypes sync.Map // reflect.Type to *valueType

// valueTypeOf returns the description of T.
func valueTypeOf[T any]() *valueType { return describeType(reflect.TypeFor[T]()) }

// describeType returns the description of t, computing it on first use.
func describeType(t reflect.Type) *valueType {
	if cached, ok := valueTypes.Load(t); ok {
		return cached.(*valueType)
	}

	hash := fnv.New64a()
	walk := typeWalk{out: hash, isOpen: map[reflect.Type]bool{}}
	walk.visit(t)

	typ := &valueType{id: hash.Sum64(), isUnbounded: walk.isUnbounded, encodesItself: encodesItself(t), fields: exportedFields(t)}
	typ.label = fmt.Sprintf("%.*s (hash %016x)", maxTypeName, t, typ.id)
	valueTypes.Store(t, typ)
	return typ
}

// A typeWalk writes the names of a type and of all types that gob finds in it.
type typeWalk struct {
	out         io.Writer
	isOpen      map[reflect.Type]bool // true while a type is being visited, and false afterward
	isUnbounded bool
}

func (w *typeWalk) visit(t reflect.Type) {
	fmt.Fprintf(w.out, "%v %v;", t, t.Kind())

	isOpen, isKnown := w.isOpen[t]
	if isOpen || t.Kind() == reflect.Interface {
		w.isUnbounded = true
	}
	if isKnown || encodesItself(t) {
		return
	}

	w.isOpen[t] = true
	w.visitParts(t)
	w.isOpen[t] = false
}

func (w *typeWalk) visitParts(t reflect.Type) {
	fmt.Fprint(w.out, "{")
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice:
		w.visit(t.Elem())
	case reflect.Array:
		fmt.Fprint(w.out, t.Len())
		w.visit(t.Elem())
	case reflect.Map:
		w.visit(t.Key())
		w.visit(t.Elem())
	case reflect.Struct:
		for _, i := range exportedFields(t) {
			fmt.Fprintf(w.out, "%s ", t.Field(i).Name)
			w.visit(t.Field(i).Type)
		}
	}
	fmt.Fprint(w.out, "}")
}

// exportedFields returns the indexes of the exported fields of t, or nil if t is not a struct.
func exportedFields(t reflect.Type) (indexes []int) {
	if t.Kind() != reflect.Struct {
		return nil
	}

	for i := range t.NumField() {
		if t.Field(i).IsExported() {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// encodesItself reports whether gob calls a method of t instead of looking into it.
func encodesItself(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return pointer.Implements(reflect.TypeFor[gob.GobEncoder]()) || pointer.Implements(reflect.TypeFor[encoding.BinaryMarshaler]())
}
