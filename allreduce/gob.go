package allreduce

import (
	"bytes"
	"encoding/gob"
	"errors"
	"fmt"
	"reflect"
)

// appendValue appends the encoding of value to data. Each encoding stands alone, with the descriptions of its types.
func appendValue[T any](data []byte, value T) (_ []byte, err error) {
	defer explainFailure[T]("encode", &err)

	// gob gets a pointer, which preserves T if it is an interface, and lets gob call methods with pointer receivers.
	// It must not get a pointer to a pointer, because it panics on some of those, such as **big.Int.
	v := reflect.ValueOf(&value)
	if v.Elem().Kind() == reflect.Pointer {
		v = v.Elem()
	}
	if v.IsNil() {
		return nil, errors.New("the pointer is nil")
	}
	if err := checkNesting(v); err != nil {
		return nil, err
	}

	buffer := bytes.NewBuffer(data)
	if err := gob.NewEncoder(buffer).EncodeValue(v); err != nil {
		return nil, err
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

	err = gob.NewDecoder(bytes.NewReader(data)).Decode(&value)
	return value, err
}

// explainFailure adds the action and the type to *err. It must be deferred, because it also turns a panic into an
// error. gob panics for some values and passes on the panics of the program's methods, and the other ranks must
// learn of both.
func explainFailure[T any](action string, err *error) {
	if recovered := recover(); recovered != nil {
		*err = fmt.Errorf("panic: %v", recovered)
	}
	if *err != nil {
		*err = fmt.Errorf("cannot %s %v: %w", action, reflect.TypeFor[T](), *err)
	}
}
