// Package gobvalue encodes Go values with encoding/gob so that they arrive whole or not at all.
//
// gob silently omits or changes parts of some values, such as an unexported field or a pointer to zero. This package
// restores the parts that it can, and returns an error with the path of any other part.
package gobvalue

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"encoding/json"
	"fmt"
	"reflect"
	"sync"
)

// MaxSize is the length in bytes of the longest encoding. Programs know it as allreduce.MaxValueSize.
const MaxSize = 1 << 30

// Append appends the encoding of value to data, or returns an error unless value would arrive whole.
//
// The encoding is a gob stream that stands alone, with the descriptions of its types. It holds the value and, if gob
// would change that value, a [patch].
func Append[T any](data []byte, value T) ([]byte, error) {
	return AppendFrom(data, reflect.ValueOf(&value))
}

// AppendFrom is like [Append] for the target of pointer.
func AppendFrom(data []byte, pointer reflect.Value) (_ []byte, err error) {
	defer explainFailure("encode", pointer.Type().Elem(), &err)
	registerJSONTypes()

	// gob gets a pointer, which preserves T if it is an interface, and lets gob call methods with pointer receivers.
	// If T is a pointer already, pass the value itself, because gob panics on some double pointers, such as **big.Int.
	v := pointer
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

	if length := buffer.Len() - len(data); length > MaxSize {
		return nil, fmt.Errorf("the encoding has %d bytes, want at most %d (MaxValueSize)", length, MaxSize)
	}
	return buffer.Bytes(), nil
}

// Decode decodes the result of [Append]. It also accepts a plain gob stream with one value.
func Decode[T any](data []byte) (value T, err error) {
	err = DecodeInto(data, reflect.ValueOf(&value))
	return value, err
}

// DecodeInto is like [Decode] for the target of pointer. The target must be zero, because gob leaves a field untouched
// if the sender's is zero.
func DecodeInto(data []byte, pointer reflect.Value) (err error) {
	defer explainFailure("decode", pointer.Type().Elem(), &err)
	registerJSONTypes()

	reader := bytes.NewReader(data)
	decoder := gob.NewDecoder(reader) // does not read ahead, because reader is an io.ByteReader
	if err := decoder.DecodeValue(pointer); err != nil || reader.Len() == 0 {
		return err
	}

	var p patch
	if err := decoder.Decode(&p); err != nil {
		return err
	}
	return p.apply(pointer.Elem(), decoder)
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
func registeredType(v reflect.Value, typ *Type) (reflect.Type, error) {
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
func explainFailure(action string, t reflect.Type, err *error) {
	if recovered := recover(); recovered != nil {
		*err = fmt.Errorf("panic: %v", recovered)
	}
	if *err != nil {
		*err = fmt.Errorf("cannot %s %.*s: %w", action, maxTypeName, t, *err)
	}
}
