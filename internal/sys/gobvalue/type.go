package gobvalue

import (
	"fmt"
	"hash/fnv"
	"io"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
)

// A Type describes the Go type of a value that ranks exchange, and how gob treats it.
//
// gob accepts any two structs that have a field in common, and ignores their other fields. The ranks therefore compare
// their types themselves. ID and Label are part of the wire format.
type Type struct {
	ID    uint64 // a hash of the name and the structure
	Label string // the name and the ID, since two programs may give different types the same name

	// Layout has an ID and a Label that also cover the fields that gob skips, for an Exchange that copies memory.
	Layout *Type

	// isUnbounded reports whether the type allows values of any depth, because it contains itself or an interface.
	// Only such a value can have a cycle.
	isUnbounded bool
	// isDeclared reports whether the type contains one that a package declares, and that may differ between programs.
	isDeclared bool
	// hasOwnEncoding reports whether the type is or contains one that encodes itself.
	hasOwnEncoding bool
	// isSupported reports whether checkType accepts the type.
	isSupported bool

	// own is nil unless the type encodes itself.
	own *ownEncoding
	// parts returns the descriptions of the types that partsOf returns. They are computed on first use, because
	// a type can contain itself.
	parts func() []*Type
	// registered caches the result of registeredType.
	registered atomic.Value
}

// maxTypeName limits the name in a label. The name of an anonymous struct lists all its fields.
const maxTypeName = 200

var valueTypes sync.Map // reflect.Type to *Type

// TypeOf returns the description of T.
func TypeOf[T any]() *Type { return describeType(reflect.TypeFor[T]()) }

// describeType returns the description of t, computing it on first use.
func describeType(t reflect.Type) *Type {
	if cached, ok := valueTypes.Load(t); ok {
		return cached.(*Type)
	}

	typ := new(typeWalk).describe(t)
	typ.Layout = (&typeWalk{isLayout: true}).describe(t)
	typ.isSupported = checkType(t, map[reflect.Type]bool{}) == nil
	typ.own = ownEncodingOf(t)
	typ.parts = sync.OnceValue(func() []*Type { return describeParts(t) })

	cached, _ := valueTypes.LoadOrStore(t, typ)
	return cached.(*Type)
}

func describeParts(t reflect.Type) []*Type {
	parts := partsOf(t)
	described := make([]*Type, len(parts))
	for i, part := range parts {
		if part != nil {
			described[i] = describeType(part)
		}
	}
	return described
}

// partsOf returns the types of the fields of a struct, of the key and element of a map, or of the element of a
// pointer, slice or array. The type of a field that gob skips is nil.
func partsOf(t reflect.Type) []reflect.Type {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return []reflect.Type{t.Elem()}
	case reflect.Map:
		return []reflect.Type{keyIndex: t.Key(), elemIndex: t.Elem()}
	case reflect.Struct:
		parts := make([]reflect.Type, t.NumField())
		for i := range parts {
			if field := t.Field(i); field.IsExported() && !isFuncOrChan(field.Type) {
				parts[i] = field.Type
			}
		}
		return parts
	default:
		return nil
	}
}

// isFuncOrChan reports whether t is a function or a channel, or points to one.
func isFuncOrChan(t reflect.Type) bool {
	base, _ := stripPointers(t)
	return base.Kind() == reflect.Func || base.Kind() == reflect.Chan
}

// stripPointers returns int and 2 for **int.
func stripPointers(t reflect.Type) (base reflect.Type, pointers int) {
	const limit = 100 // as in gob; a type such as "type P *P" has no base
	for t.Kind() == reflect.Pointer && pointers < limit {
		t = t.Elem()
		pointers++
	}
	return t, pointers
}

// checkType returns an error if gob cannot copy values of type t, not even those in which the offending part is
// nil. gob's own errors do not name that part. seen holds the types that have been checked.
func checkType(t reflect.Type, seen map[reflect.Type]bool) error {
	if seen[t] {
		return nil
	}
	seen[t] = true

	parts := partsOf(t)
	isOpaque := len(parts) > 0 && !slices.ContainsFunc(parts, func(part reflect.Type) bool { return part != nil })
	encoding, decoding := methodsOf(t)
	switch kind := t.Kind(); {
	case encoding != decoding:
		return fmt.Errorf("%v needs both GobEncode and GobDecode, or both MarshalBinary and UnmarshalBinary", t)
	case encoding != nil:
		return nil
	case isNamedPointer(t) && encodesItself(t.Elem()):
		return fmt.Errorf("%v lacks the methods that encode its target; use *%v", t, t.Elem())
	case kind == reflect.Func || kind == reflect.Chan || kind == reflect.UnsafePointer:
		return fmt.Errorf("a %v cannot be sent", t)
	case isOpaque && reflect.PointerTo(t).Implements(reflect.TypeFor[error]()):
		return fmt.Errorf("%v has no exported fields; send the text of the error in a string", t)
	case isOpaque:
		return fmt.Errorf("%v has no exported fields; export them, or keep it in an unexported field that is zero", t)
	}

	for i, part := range parts {
		if part == nil {
			continue
		}
		if err := checkType(part, seen); err != nil {
			return inPartOfType(t, i, err)
		}
	}
	return nil
}

// inPartOfType returns the error of t, given that of partsOf(t)[i].
func inPartOfType(t reflect.Type, i int, err error) error {
	switch {
	case t.Kind() == reflect.Pointer:
		return err
	case t.Kind() == reflect.Struct:
		return inField(t, i, err)
	case t.Kind() == reflect.Map && i == keyIndex:
		return inKey(err)
	default:
		return inPart("[]", err)
	}
}

// A typeWalk hashes the names of a type and of all types that gob finds in it.
type typeWalk struct {
	isLayout bool // the walk covers all that lies in the type's own memory instead

	out    io.Writer
	isOpen map[reflect.Type]bool // true while a type is being visited, and false afterward
	typ    *Type
}

// describe returns a description with the id and label of t, and with what t contains.
func (w *typeWalk) describe(t reflect.Type) *Type {
	hash := fnv.New64a()
	w.out = hash
	w.typ = new(Type)
	w.isOpen = map[reflect.Type]bool{}
	w.visit(t)

	typ := w.typ
	typ.ID = hash.Sum64()
	typ.Label = fmt.Sprintf("%.*s (hash %016x)", maxTypeName, t, typ.ID)
	return typ
}

func (w *typeWalk) visit(t reflect.Type) {
	fmt.Fprintf(w.out, "%v %v;", t, t.Kind())
	if w.isLayout && t.Kind() == reflect.Struct {
		fmt.Fprintf(w.out, "%d bytes;", t.Size())
	}

	isOpen, isKnown := w.isOpen[t]
	if isOpen || t.Kind() == reflect.Interface {
		w.typ.isUnbounded = true
	}
	if t.PkgPath() != "" {
		w.typ.isDeclared = true
	}
	if !w.isLayout && encodesItself(t) {
		w.typ.hasOwnEncoding = true
		return
	}
	if isKnown {
		return
	}

	w.isOpen[t] = true
	w.visitParts(t)
	w.isOpen[t] = false
}

func (w *typeWalk) visitParts(t reflect.Type) {
	fmt.Fprint(w.out, "{")
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		if !w.isLayout {
			for _, part := range partsOf(t) {
				w.visit(part)
			}
		}
	case reflect.Array:
		fmt.Fprint(w.out, t.Len())
		w.visit(t.Elem())
	case reflect.Struct:
		for field := range t.Fields() {
			if field.IsExported() || w.isLayout {
				fmt.Fprintf(w.out, "%s ", field.Name)
				w.visit(field.Type)
			}
		}
	}
	fmt.Fprint(w.out, "}")
}
