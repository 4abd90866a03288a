package input

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"sync"
)

// FoldKey returns the same string for all keys that package json takes for the same field of a struct. For a key in
// ASCII, that is its lower case.
func FoldKey(key string) string { return strings.ToLower(strings.ToUpper(key)) }

// checkKeys returns an error if an object in text, which has been decoded into v, sets something twice. Package json
// keeps only the last value. It ignores the case of a struct's keys, but not that of the names in a map.
func checkKeys(text []byte, v any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	return checkValue(decoder, reflect.TypeOf(v))
}

var anyType = reflect.TypeFor[any]()

// checkValue reads one valid value of type t.
func checkValue(decoder *json.Decoder, t reflect.Type) error {
	if t == reflect.TypeFor[json.RawMessage]() { // whoever decodes it knows its type
		return decoder.Decode(new(json.RawMessage))
	}

	opening, err := decoder.Token()
	if _, isContainer := opening.(json.Delim); !isContainer {
		return err
	}

	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if decodesItself := reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]()); decodesItself {
		t = anyType
	}

	if opening == json.Delim('{') {
		err = checkMembers(decoder, t)
	}
	for err == nil && decoder.More() {
		err = checkValue(decoder, elementOf(t))
	}
	if err != nil {
		return err
	}

	_, err = decoder.Token()
	return err
}

// checkMembers reads the keys and values of an object of type t.
func checkMembers(decoder *json.Decoder, t reflect.Type) error {
	seen := map[string]string{} // the keys as they are written
	for decoder.More() {
		token, _ := decoder.Token()
		key, _ := token.(string)

		name, valueType := key, elementOf(t)
		if t.Kind() == reflect.Struct {
			name = FoldKey(key)
			valueType = fieldsOf(t)[name]
		}
		if isUnknown := valueType == nil; isUnknown {
			if err := decoder.Decode(new(json.RawMessage)); err != nil {
				return err
			}
			continue
		}

		switch earlier, isRepeated := seen[name]; {
		case isRepeated && earlier == key:
			return fmt.Errorf("an object has the key %q twice; remove one of them", key)
		case isRepeated:
			return fmt.Errorf("an object has the keys %q and %q, which differ only in case; remove one of them", earlier, key)
		}
		seen[name] = key

		if err := checkValue(decoder, valueType); err != nil {
			return err
		}
	}
	return nil
}

func elementOf(t reflect.Type) reflect.Type {
	if k := t.Kind(); k == reflect.Map || k == reflect.Slice || k == reflect.Array {
		return t.Elem()
	}
	return anyType
}

// knownFields holds the results of fieldsOf, because a list of nodes has the same types many thousand times.
var knownFields sync.Map

// fieldsOf returns the types of a struct's fields by their folded keys.
func fieldsOf(t reflect.Type) map[string]reflect.Type {
	if fields, ok := knownFields.Load(t); ok {
		return fields.(map[string]reflect.Type)
	}

	fields := map[string]reflect.Type{}
	for _, f := range reflect.VisibleFields(t) {
		if key, _, _ := strings.Cut(f.Tag.Get("json"), ","); f.IsExported() && key != "-" {
			fields[FoldKey(cmp.Or(key, f.Name))] = f.Type
		}
	}
	knownFields.Store(t, fields)
	return fields
}
