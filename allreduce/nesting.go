package allreduce

import (
	"fmt"
	"reflect"
)

// maxNesting is the most pointers, slices and maps that may lie on one path into a value. gob needs up to about a
// kilobyte of stack for each, and a goroutine on a 32-bit system has 250 MB.
const maxNesting = 100_000

// checkNesting returns an error if v contains itself, or is nested too deeply. gob would overflow the stack on such a
// value, which ends the process and cannot be recovered. The check skips all parts of v whose type rules that out, so
// it costs nothing for most types.
func checkNesting(v reflect.Value) error {
	if !describeType(v.Type()).isUnbounded {
		return nil
	}
	return valuePath{}.visit(v)
}

// A valuePath holds the references that lead to the part of a value that is being visited.
type valuePath map[reference]bool

// A reference identifies a pointer, slice or map. The address alone would not, because a struct shares it with its
// first field, and a slice with its prefixes.
type reference struct {
	typ     reflect.Type
	address uintptr
	length  int
}

// visit checks v and all that gob would encode of it.
func (p valuePath) visit(v reflect.Value) error {
	if !v.IsValid() { // the target of a nil interface
		return nil
	}
	typ := describeType(v.Type())
	if !typ.isUnbounded {
		return nil
	}

	ref := reference{typ: v.Type()}
	switch v.Kind() {
	case reflect.Pointer:
		ref.address = v.Pointer()
	case reflect.Slice, reflect.Map:
		ref.address = v.Pointer()
		ref.length = v.Len()
	default:
		return p.visitParts(v, typ)
	}

	if v.IsNil() {
		return nil
	}
	if p[ref] {
		return fmt.Errorf("it has a cycle through a %v", v.Type())
	}
	if len(p) >= maxNesting {
		return fmt.Errorf("it is nested more than %d levels deep", maxNesting)
	}

	p[ref] = true
	defer delete(p, ref)
	return p.visitParts(v, typ)
}

// visitParts visits what v contains or refers to. typ describes the type of v.
func (p valuePath) visitParts(v reflect.Value, typ *valueType) error {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return p.visit(v.Elem())
	case reflect.Struct:
		for _, i := range typ.fields {
			if err := p.visit(v.Field(i)); err != nil {
				return err
			}
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			if err := p.visit(v.Index(i)); err != nil {
				return err
			}
		}
	case reflect.Map:
		for entry := v.MapRange(); entry.Next(); {
			if err := p.visit(entry.Key()); err != nil {
				return err
			}
			if err := p.visit(entry.Value()); err != nil {
				return err
			}
		}
	}
	return nil
}
