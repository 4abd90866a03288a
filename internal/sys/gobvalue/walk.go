package gobvalue

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"
)

const (
	// maxNesting limits the pointers, slices, maps and interfaces on one path into a value. gob needs up to about a
	// kilobyte of stack for each, and a goroutine on a 32-bit system has 250 MB.
	maxNesting = 100_000

	// interfaceLevels is the number of levels for which an interface counts. gob copies the encoding of a value once
	// for each interface around it, so its time grows with the square of their number.
	interfaceLevels = 10

	// minRemembered is the least sum of bytes and levels for which a walk remembers a finding. Most references lead to
	// less, and measuring those again is cheaper than a large map.
	minRemembered = 256
)

var (
	errTooDeep  = fmt.Errorf("it is nested more than %d levels deep", maxNesting)
	errTooLarge = fmt.Errorf("the encoding would have more than %d bytes (MaxValueSize); "+
		"data that several pointers or slices share is encoded once for each", MaxSize)

	errUnexported = errors.New("the field is unexported and not zero, so it would be lost; " +
		"export it, clear it, or give its struct the methods GobEncode and GobDecode")
	errFuncOrChan = errors.New("a function or channel cannot be sent; set the field to nil")
	errNilPointer = errors.New("a nil pointer can be sent only as a field of a struct")
	errPointerKey = errors.New("the key holds a pointer, which no pointer of the receiver would equal; use a name or an index")
)

// A valueWalk decides whether a value can arrive whole, and builds the [patch] that it needs for that. The time
// for a walk depends on the value's size in memory, and not on that of its encoding.
//
// It also rejects a value that contains itself, is nested too deeply, or must exceed MaxSize. On the first two,
// gob would overflow the stack, which ends the process and cannot be recovered. The third can take gob forever,
// because it follows every path to shared data. A chain of 50 nodes, each with two pointers to the next, has 2^50 paths.
type valueWalk struct {
	callsEncoders bool // the walk looks for a part whose own encoder fails

	depth     int                // the levels that lead to the part that is being visited
	isOpen    map[reference]bool // the references on that path that could be part of a cycle
	finished  map[reference]finding
	isLabeled map[*Type]bool // the types in interfaces for which a patch has the label
}

// A finding is what a walk has learned about a part of a value.
type finding struct {
	bytes  int64  // a lower bound for the encoding
	levels int    // on the longest path into the part
	patch  *patch // nil if gob alone preserves the part
}

// add includes the finding for a part. gob writes at least minBytes for that part, even if it is zero.
func (f *finding) add(index int, part finding, minBytes int64) error {
	f.bytes += max(part.bytes, minBytes)
	f.levels = max(f.levels, part.levels)

	if part.patch != nil {
		p := *part.patch // other paths may lead to the same patch
		p.Index = index
		f.needPatch().Parts = append(f.needPatch().Parts, p)
		f.bytes++
	}

	if f.bytes > MaxSize {
		return errTooLarge
	}
	return nil
}

// needPatch returns f.patch, which it creates if necessary.
func (f *finding) needPatch() *patch {
	if f.patch == nil {
		f.patch = new(patch)
	}
	return f.patch
}

// A reference identifies what a pointer, slice, map or interface refers to. The address alone would not, because a
// struct shares it with its first field, and a slice with its prefixes.
type reference struct {
	typ     reflect.Type
	address uintptr
	length  int
	isBoxed bool // it is an interface, and typ is the type that it holds
}

// referenceOf returns the identity of v, which is not nil, and the number of levels for which it counts.
func referenceOf(v reflect.Value) (ref reference, levels int) {
	switch v.Kind() {
	case reflect.Interface:
		return reference{typ: v.Elem().Type(), address: boxAddress(v.Interface()), isBoxed: true}, interfaceLevels
	case reflect.Pointer:
		return reference{typ: v.Type(), address: v.Pointer()}, 1
	default:
		return reference{typ: v.Type(), address: v.Pointer(), length: v.Len()}, 1
	}
}

// run returns the patch for v, or nil if v needs none.
func (w *valueWalk) run(v reflect.Value) (*patch, error) {
	w.isOpen = map[reference]bool{}
	w.finished = map[reference]finding{}
	w.isLabeled = map[*Type]bool{}

	f, err := w.visitRoot(v, describeType(v.Type()))
	return f.patch, err
}

// visitRoot visits the whole value, or what an interface holds. Only there can the walk meet an unchecked type.
func (w *valueWalk) visitRoot(v reflect.Value, typ *Type) (finding, error) {
	if !typ.isSupported {
		return finding{}, checkType(v.Type(), map[reflect.Type]bool{})
	}
	return w.visit(v, typ, false)
}

// visit examines v, whose type is typ. isField reports whether v is a field of a struct, or the target of such a
// field. gob omits these if they are zero.
func (w *valueWalk) visit(v reflect.Value, typ *Type, isField bool) (finding, error) {
	if typ.own != nil {
		return w.visitOwnEncoding(v, typ, isField)
	}

	switch v.Kind() {
	case reflect.Float32, reflect.Float64, reflect.Complex64, reflect.Complex128:
		if signs := negativeZeros(v); signs != 0 && isField {
			return finding{patch: &patch{Detail: signs}}, nil
		}
	case reflect.String:
		return finding{bytes: int64(v.Len())}, nil
	case reflect.Struct:
		return w.visitFields(v, typ)
	case reflect.Array:
		return w.visitElements(v, typ)
	case reflect.Pointer:
		return w.visitPointer(v, typ, isField)
	case reflect.Slice:
		if v.Len() > 0 {
			return w.visitReference(v, typ, false)
		}
		if !v.IsNil() {
			return finding{patch: &patch{Detail: emptySlice}}, nil
		}
	case reflect.Map:
		if v.Len() > 0 {
			return w.visitReference(v, typ, false)
		}
		if v.IsNil() && !isField {
			return finding{patch: &patch{}}, nil // gob would make an empty map
		}
	case reflect.Interface:
		if !v.IsNil() {
			return w.visitReference(v, typ, false)
		}
	}
	return finding{}, nil
}

func (w *valueWalk) visitPointer(v reflect.Value, typ *Type, isField bool) (finding, error) {
	if v.IsNil() && isField {
		return finding{}, nil
	}
	target := v.Elem()
	if v.IsNil() || target.Kind() == reflect.Pointer && target.IsNil() {
		return finding{}, errNilPointer
	}

	// gob does not omit a pointer to a struct, to an array, or to a type that encodes itself.
	mayOmit := isField && target.Kind() != reflect.Struct && target.Kind() != reflect.Array && typ.parts()[0].own == nil
	f, err := w.visitReference(v, typ, mayOmit)
	if mayOmit && target.IsZero() {
		f.needPatch()
	}
	return f, err
}

// visitReference visits what a pointer, slice, map or interface refers to, unless the walk remembers it.
func (w *valueWalk) visitReference(v reflect.Value, typ *Type, isField bool) (finding, error) {
	// A part that was visited before may lie deeper on this path. The finding for any other part is still zero.
	ref, levels := referenceOf(v)
	f, isFinished := w.finished[ref]
	if w.depth+max(levels, f.levels) > maxNesting {
		return finding{}, errTooDeep
	}
	if isFinished {
		return f, nil
	}

	if typ.isUnbounded {
		if w.isOpen[ref] {
			return finding{}, fmt.Errorf("it has a cycle through a %v", ref.typ)
		}
		w.isOpen[ref] = true
		defer delete(w.isOpen, ref)
	}

	w.depth += levels
	f, err := w.visitTarget(v, typ, isField)
	w.depth -= levels
	if err != nil {
		return finding{}, err
	}

	f.levels += levels
	if f.bytes+int64(f.levels) >= minRemembered {
		w.finished[ref] = f
	}
	return f, nil
}

func (w *valueWalk) visitTarget(v reflect.Value, typ *Type, isField bool) (finding, error) {
	switch v.Kind() {
	case reflect.Slice:
		return w.visitElements(v, typ)
	case reflect.Map:
		return w.visitEntries(v, typ)
	case reflect.Interface:
		return w.visitHeld(v)
	default:
		return w.visit(v.Elem(), typ.parts()[0], isField)
	}
}

func (w *valueWalk) visitFields(v reflect.Value, typ *Type) (finding, error) {
	total := finding{bytes: 1} // a byte ends the struct
	for i, fieldType := range typ.parts() {
		if fieldType == nil {
			if !isZero(v.Field(i)) {
				return finding{}, skippedFieldError(v.Type(), i)
			}
			continue
		}

		f, err := w.visit(v.Field(i), fieldType, true)
		if err != nil {
			return finding{}, inField(v.Type(), i, err)
		}
		if err := total.add(i, f, 0); err != nil {
			return finding{}, err
		}
	}
	return total, nil
}

// skippedFieldError returns the error for field i of t, which gob skips although it is not zero.
func skippedFieldError(t reflect.Type, i int) error {
	if isFuncOrChan(t.Field(i).Type) {
		return inField(t, i, errFuncOrChan)
	}
	return inField(t, i, errUnexported)
}

func (w *valueWalk) visitElements(v reflect.Value, typ *Type) (finding, error) {
	elemType := typ.parts()[0]
	if isScalar(v.Type().Elem().Kind()) && elemType.own == nil {
		return finding{bytes: int64(v.Len())}, nil
	}

	var total finding
	for i := range v.Len() {
		f, err := w.visit(v.Index(i), elemType, false)
		if err != nil {
			return finding{}, inElement(i, err)
		}
		if err := total.add(i, f, 1); err != nil {
			return finding{}, err
		}
	}
	return total, nil
}

func (w *valueWalk) visitEntries(v reflect.Value, typ *Type) (finding, error) {
	var total finding
	for entry := v.MapRange(); entry.Next(); {
		f, err := w.visitEntry(entry.Key(), entry.Value(), typ)
		if err != nil {
			return finding{}, err
		}
		if err := total.add(0, f, 0); err != nil {
			return finding{}, err
		}
	}

	// Keys that encode themselves may differ and yet have equal copies, so the receiver must count them.
	if keyType := typ.parts()[keyIndex]; total.patch != nil || keyType.hasOwnEncoding || keyType.isUnbounded {
		total.needPatch().Detail = v.Len()
	}
	return total, nil
}

// visitEntry visits an entry of a map of type typ.
func (w *valueWalk) visitEntry(key, elem reflect.Value, typ *Type) (finding, error) {
	if holdsPointer(key) {
		return finding{}, inKey(errPointerKey)
	}
	ofKey, err := w.visit(key, typ.parts()[keyIndex], false)
	if err != nil {
		return finding{}, inKey(err)
	}
	ofElem, err := w.visit(elem, typ.parts()[elemIndex], false)
	if err != nil {
		return finding{}, inEntry(key, err)
	}

	var total finding
	if err := total.add(keyIndex, ofKey, 1); err != nil {
		return finding{}, err
	}
	if err := total.add(elemIndex, ofElem, 1); err != nil {
		return finding{}, err
	}
	if total.patch != nil {
		total.patch.key = new(pointerToCopy(key))
	}
	return total, nil
}

// visitHeld visits what the interface v holds.
func (w *valueWalk) visitHeld(v reflect.Value) (finding, error) {
	held := v.Elem()
	typ := describeType(held.Type())
	f, err := w.visitRoot(held, typ)
	if err != nil {
		return finding{}, err
	}
	var total finding
	if err := total.add(0, f, 0); err != nil {
		return finding{}, err
	}

	registered, err := checkRegistration(v, typ)
	if err != nil {
		return finding{}, err
	}

	// The ranks have compared only the type of the whole value. The first interface with each other type has a label.
	base, pointers := stripPointers(held.Type())
	if typ.isDeclared && !w.isLabeled[typ] {
		w.isLabeled[typ] = true
		total.needPatch().Name = describeType(base).Label
	}
	if total.patch != nil || registered != held.Type() {
		total.needPatch().Detail = pointers
	}
	return total, nil
}

// checkRegistration returns the type that gob decodes for the interface v, or an error unless a patch can turn that
// type into the one that v holds, which typ describes.
func checkRegistration(v reflect.Value, typ *Type) (reflect.Type, error) {
	held := v.Elem().Type()
	registered, err := registeredType(v.Elem(), typ)
	switch {
	case err != nil && strings.Contains(err.Error(), "not registered"): // gob has no type for this error
		return nil, fmt.Errorf("type %v is not registered; pass it to gob.Register on all ranks", held)
	case err != nil:
		return nil, err
	case registered == held:
		return registered, nil
	case !registered.AssignableTo(v.Type()) || isNamedPointer(held) || isNamedPointer(registered):
		return nil, fmt.Errorf("it holds a %v, but %v is registered; pass a %[1]v to gob.Register instead", held, registered)
	}
	return registered, nil
}

func (w *valueWalk) visitOwnEncoding(v reflect.Value, typ *Type, isField bool) (finding, error) {
	if typ.own.needsAddress && !v.CanAddr() {
		return finding{}, fmt.Errorf("%v can encode itself in a map or an interface only through a pointer; use *%[1]v", v.Type())
	}
	if isField && v.IsZero() {
		return finding{}, nil
	}

	if err := typ.own.check(v, w.callsEncoders); err != nil {
		return finding{}, err
	}
	return finding{patch: timePatch(v, typ)}, nil
}

// timePatch returns the patch for v, which encodes itself, if it is a time or embeds one.
func timePatch(v reflect.Value, typ *Type) *patch {
	if v.Type() == timeType {
		t, _ := reflect.TypeAssert[time.Time](v)
		return zonePatch(t)
	}

	for _, i := range typ.own.embedded {
		field := v.Field(i)
		if field.Kind() != reflect.Struct {
			continue
		}
		if p := timePatch(field, describeType(field.Type())); p != nil {
			p.Index = i
			return &patch{Parts: []patch{*p}}
		}
	}
	return nil
}

// isScalar reports whether k is the kind of a bool or a number.
func isScalar(k reflect.Kind) bool { return k >= reflect.Bool && k <= reflect.Complex128 }

func isNamedPointer(t reflect.Type) bool { return t.Kind() == reflect.Pointer && t.Name() != "" }

// isZero reports whether nothing is lost if v arrives as a zero value. Unlike [reflect.Value.IsZero], it accepts an
// empty slice, and rejects -0.
func isZero(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Slice:
		return v.Len() == 0
	case reflect.Struct, reflect.Array:
		if v.Kind() == reflect.Array && v.Type().Elem().Kind() <= reflect.Uintptr {
			return v.IsZero() // much faster for a buffer of integers
		}
		return !containsPart(v, func(part reflect.Value) bool { return !isZero(part) })
	default:
		return v.IsZero() && negativeZeros(v) == 0
	}
}

// holdsPointer reports whether the comparison of key with other keys depends on an address.
func holdsPointer(key reflect.Value) bool {
	switch key.Kind() {
	case reflect.Pointer:
		return !key.IsNil()
	case reflect.Interface:
		return holdsPointer(key.Elem())
	case reflect.Struct, reflect.Array:
		return describeType(key.Type()).own == nil && containsPart(key, holdsPointer)
	default:
		return false
	}
}

// containsPart reports whether a field of the struct v, or an element of the array v, satisfies f.
func containsPart(v reflect.Value, f func(reflect.Value) bool) bool {
	count, part := v.Len, v.Index
	if v.Kind() == reflect.Struct {
		count, part = v.NumField, v.Field
	}

	for i := range count() {
		if f(part(i)) {
			return true
		}
	}
	return false
}
