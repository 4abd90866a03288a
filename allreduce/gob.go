package allreduce

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"encoding/json"
	"fmt"
	"reflect"
	"sync"
)

// appendValue appends the encoding of value to data, or returns an error unless value would arrive whole.
//
// The encoding is a gob stream that stands alone, with the descriptions of its types. It holds the value and, if gob
// would change that value, a [patch].
func appendValue[T any](data []byte, value T) (_ []byte, err error) {
	defer explainFailure[T]("encode", &err)
	registerJSONTypes()

	// gob gets a pointer, which preserves T if it is an interface, and lets gob call methods with pointer receivers.
	// It must not get a pointer to a pointer, because it panics on some of those, such as **big.Int.
	v := reflect.ValueOf(&value)
	if v.Elem().Kind() == reflect.Pointer {
		v = v.Elem()
	}
	p, err := new(valueWalk).run(v)
	if err != nil {
		return nil, err
	}

	buffer := bytes.NewBuffer(data)
	encoder := gob.NewEncoder(buffer)
	if err := catchPanic(func() error { return encoder.EncodeValue(v) }); err != nil {
		// gob does not say in which field a method has failed.
		_, located := (&valueWalk{callsEncoders: true}).run(v)
		return nil, cmp.Or(located, err)
	}
	if p != nil {
		if err := p.encode(encoder); err != nil {
			return nil, err
		}
	}

	if length := buffer.Len() - len(data); length > MaxValueSize {
		return nil, fmt.Errorf("the encoding has %d bytes, want at most %d (MaxValueSize)", length, MaxValueSize)
	}
	return buffer.Bytes(), nil
}

// decodeValue decodes the result of appendValue. It decodes into a new variable, because gob leaves a field
// untouched if the sender's is zero.
func decodeValue[T any](data []byte) (value T, err error) {
	defer explainFailure[T]("decode", &err)
	registerJSONTypes()

	reader := bytes.NewReader(data)
	decoder := gob.NewDecoder(reader) // does not read ahead, because reader is an io.ByteReader
	if err := decoder.Decode(&value); err != nil || reader.Len() == 0 {
		return value, err
	}

	var p patch
	if err := decoder.Decode(&p); err != nil {
		return value, err
	}
	err = p.apply(reflect.ValueOf(&value).Elem(), decoder)
	return value, err
}

// registerJSONTypes registers the types that encoding/json stores in an interface, and that gob does not know.
var registerJSONTypes = sync.OnceFunc(func() {
	for _, value := range []any{map[string]any{}, []any{}, json.Number("")} {
		// Register panics if the program has registered the type under another name, which serves as well.
		_ = catchPanic(func() error {
			gob.Register(value)
			return nil
		})
	}
})

// registeredType returns the type that gob decodes for an interface that holds v. gob ignores pointers when it looks
// up a type, so the result is T or *T, whichever the program has registered. typ describes the type of v.
func registeredType(v reflect.Value, typ *valueType) (reflect.Type, error) {
	if known := typ.registered.Load(); known != nil {
		return known.(reflect.Type), nil
	}

	// Only a copy reveals the type. A zero value is cheaper to copy than v, but not all types can encode one.
	base, _ := stripPointers(v.Type())
	copied, err := copyInterface(reflect.New(base).Interface())
	if err != nil {
		copied, err = copyInterface(v.Interface())
	}
	if err != nil {
		return nil, err
	}

	typ.registered.Store(reflect.TypeOf(copied))
	return reflect.TypeOf(copied), nil
}

// copyInterface encodes and decodes x.
func copyInterface(x any) (copied any, err error) {
	err = catchPanic(func() error {
		var buffer bytes.Buffer
		if err := gob.NewEncoder(&buffer).Encode(&x); err != nil {
			return err
		}
		return gob.NewDecoder(&buffer).Decode(&copied)
	})
	return copied, err
}

// catchPanic returns the error of f, or its panic as an error.
func catchPanic(f func() error) (err error) {
	defer func() {
		if recovered := recover(); recovered != nil {
			err = fmt.Errorf("panic: %v", recovered)
		}
	}()
	return f()
}

// explainFailure adds the action and the type to *err. It must be deferred, because it also turns a panic into an
// error. gob panics for some values and passes on the panics of the program's methods, and the other ranks must
// learn of both.
func explainFailure[T any](action string, err *error) {
	if recovered := recover(); recovered != nil {
		*err = fmt.Errorf("panic: %v", recovered)
	}
	if *err != nil {
		*err = fmt.Errorf("cannot %s %.*s: %w", action, maxTypeName, reflect.TypeFor[T](), *err)
	}
}
