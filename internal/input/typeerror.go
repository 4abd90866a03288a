package input

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
)

// WithoutGoTypes rewords a [json.UnmarshalTypeError] in the terms of JSON, because the types and fields that it
// names mean nothing to a user. It returns any other error unchanged.
func WithoutGoTypes(err error) error {
	e, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return err
	}

	// Only the last element of the path is certain to be a key. The others may be names of embedded structs.
	where := "found"
	if key := e.Field[strings.LastIndex(e.Field, ".")+1:]; key != "" {
		where = fmt.Sprintf("key %q has", FoldKey(key))
	}

	if number, ok := strings.CutPrefix(e.Value, "number "); ok {
		return fmt.Errorf("%s the number %s, which is out of range or not an integer", where, number)
	}

	got := "a " + e.Value
	switch e.Value {
	case "array", "object":
		got = "an " + e.Value
	case "bool":
		got = "a boolean"
	}
	return fmt.Errorf("%s %s, want %s", where, got, jsonTypeOf(e.Type))
}

// jsonTypeOf names the kind of JSON value that decodes into t.
func jsonTypeOf(t reflect.Type) string {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
		return "a string"
	}

	switch t.Kind() {
	case reflect.Struct, reflect.Map:
		return "an object"
	case reflect.Slice, reflect.Array:
		return "an array"
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "a boolean"
	default:
		return "a number"
	}
}
