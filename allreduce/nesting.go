package allreduce

import (
	"fmt"
	"reflect"
)

const (
	// maxNesting limits the pointers, slices, maps and interfaces on one path into a value. gob needs up to about a
	// kilobyte of stack for each, and a goroutine on a 32-bit system has 250 MB.
	maxNesting = 100_000

	// interfaceLevels is the number of levels for which an interface counts. gob copies the encoding of a value once
	// for each interface around it, so its time grows with the square of their number.
	interfaceLevels = 10

	// minRemembered is the least sum of bytes and levels for which a walk remembers an extent. Most references lead to
	// less, and measuring those again is cheaper than a large map.
	minRemembered = 256
)

var (
	errTooDeep  = fmt.Errorf("it is nested more than %d levels deep", maxNesting)
	errTooLarge = fmt.Errorf("the encoding would have more than %d bytes (MaxValueSize); "+
		"data that several pointers or slices share is encoded once for each", MaxValueSize)
)

// checkNesting returns an error if v contains itself, is nested too deeply, or must exceed MaxValueSize. On the first
// two, gob would overflow the stack, which ends the process and cannot be recovered. The third can take gob forever,
// because it follows every path to shared data. A chain of 50 nodes, each with two pointers to the next, has 2^50 paths.
func checkNesting(v reflect.Value) error {
	w := valueWalk{isOpen: map[reference]bool{}, finished: map[reference]extent{}}
	_, err := w.measure(v)
	return err
}

// A valueWalk measures a value in a time that depends on its size in memory, and not on that of its encoding.
type valueWalk struct {
	depth    int                // the levels that lead to the part that is being measured
	isOpen   map[reference]bool // the references on that path that could be part of a cycle
	finished map[reference]extent
}

// An extent describes the encoding of a part of a value.
type extent struct {
	bytes  int64 // a lower bound
	levels int   // on the longest path into the part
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

// measure returns the extent of all that gob would encode of v.
func (w *valueWalk) measure(v reflect.Value) (extent, error) {
	if isScalar(v.Kind()) {
		return extent{}, nil // gob omits a field that is zero
	}
	typ := describeType(v.Type())
	if typ.encodesItself {
		return extent{}, nil
	}

	switch v.Kind() {
	case reflect.String:
		return extent{bytes: int64(v.Len())}, nil
	case reflect.Struct:
		return w.measureFields(v, typ)
	case reflect.Array:
		return w.measureElements(v)
	case reflect.Pointer, reflect.Slice, reflect.Map, reflect.Interface:
		return w.measureReference(v, typ)
	default:
		return extent{}, nil
	}
}

// isScalar reports whether k is the kind of a bool or a number.
func isScalar(k reflect.Kind) bool { return k >= reflect.Bool && k <= reflect.Complex128 }

// measureReference measures a pointer, slice, map or interface. typ describes the type of v.
func (w *valueWalk) measureReference(v reflect.Value, typ *valueType) (extent, error) {
	if v.IsNil() {
		return extent{}, nil
	}

	// A part that was measured before may lie deeper on this path. The extent of any other part is still zero.
	ref, levels := referenceOf(v)
	e, isFinished := w.finished[ref]
	if w.depth+max(levels, e.levels) > maxNesting {
		return extent{}, errTooDeep
	}
	if isFinished {
		return e, nil
	}

	if typ.isUnbounded {
		if w.isOpen[ref] {
			return extent{}, fmt.Errorf("it has a cycle through a %v", ref.typ)
		}
		w.isOpen[ref] = true
		defer delete(w.isOpen, ref)
	}

	w.depth += levels
	e, err := w.measureTarget(v)
	w.depth -= levels
	if err != nil {
		return extent{}, err
	}

	e.levels += levels
	if e.bytes+int64(e.levels) >= minRemembered {
		w.finished[ref] = e
	}
	return e, nil
}

// measureTarget measures what v refers to.
func (w *valueWalk) measureTarget(v reflect.Value) (extent, error) {
	switch v.Kind() {
	case reflect.Slice:
		return w.measureElements(v)
	case reflect.Map:
		return w.measureEntries(v)
	default:
		return w.measure(v.Elem())
	}
}

func (w *valueWalk) measureFields(v reflect.Value, typ *valueType) (extent, error) {
	total := extent{bytes: 1} // a byte ends the struct
	for _, i := range typ.fields {
		if err := w.add(&total, v.Field(i), 0); err != nil {
			return extent{}, err
		}
	}
	return total, nil
}

func (w *valueWalk) measureElements(v reflect.Value) (extent, error) {
	if isScalar(v.Type().Elem().Kind()) {
		return extent{bytes: int64(v.Len())}, nil
	}

	var total extent
	for i := range v.Len() {
		if err := w.add(&total, v.Index(i), 1); err != nil {
			return extent{}, err
		}
	}
	return total, nil
}

func (w *valueWalk) measureEntries(v reflect.Value) (extent, error) {
	var total extent
	for entry := v.MapRange(); entry.Next(); {
		if err := w.add(&total, entry.Key(), 1); err != nil {
			return extent{}, err
		}
		if err := w.add(&total, entry.Value(), 1); err != nil {
			return extent{}, err
		}
	}
	return total, nil
}

// add adds the extent of part to total. gob writes at least minBytes for that part, even if it is zero.
func (w *valueWalk) add(total *extent, part reflect.Value, minBytes int64) error {
	e, err := w.measure(part)
	if err != nil {
		return err
	}

	total.bytes += max(e.bytes, minBytes)
	total.levels = max(total.levels, e.levels)
	if total.bytes > MaxValueSize {
		return errTooLarge
	}
	return nil
}
