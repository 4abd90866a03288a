package gobvalue

import (
	"encoding"
	"encoding/gob"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// A methodPair is a way in which a type can encode and decode itself.
type methodPair struct {
	encoder, decoder reflect.Type // interfaces with one method each
	encode           func(pointer any) ([]byte, error)
	decode           func(pointer any, data []byte) error
}

// methodPairs is in the order of gob's preference.
var methodPairs = []*methodPair{{
	encoder: reflect.TypeFor[gob.GobEncoder](),
	decoder: reflect.TypeFor[gob.GobDecoder](),
	encode:  func(pointer any) ([]byte, error) { return pointer.(gob.GobEncoder).GobEncode() },
	decode:  func(pointer any, data []byte) error { return pointer.(gob.GobDecoder).GobDecode(data) },
}, {
	encoder: reflect.TypeFor[encoding.BinaryMarshaler](),
	decoder: reflect.TypeFor[encoding.BinaryUnmarshaler](),
	encode:  func(pointer any) ([]byte, error) { return pointer.(encoding.BinaryMarshaler).MarshalBinary() },
	decode: func(pointer any, data []byte) error {
		return pointer.(encoding.BinaryUnmarshaler).UnmarshalBinary(data)
	},
}}

// methodsOf returns the pairs from which gob takes the methods that encode and decode t. Each is nil if gob looks
// into t instead. The methods of a pointer count as those of its target.
func methodsOf(t reflect.Type) (encoding, decoding *methodPair) {
	if t.Kind() != reflect.Interface {
		t = reflect.PointerTo(t)
	}

	for _, pair := range slices.Backward(methodPairs) {
		if t.Implements(pair.encoder) {
			encoding = pair
		}
		if t.Implements(pair.decoder) {
			decoding = pair
		}
	}
	return encoding, decoding
}

// encodesItself reports whether gob calls a method of t instead of looking into it.
func encodesItself(t reflect.Type) bool {
	encoding, _ := methodsOf(t)
	return encoding != nil
}

// ownEncoding describes the methods with which a type encodes itself.
//
// Such a type decides what belongs to its value, and may omit a cache, for example. Only methods that cannot work,
// and methods that were written for an embedded type, are therefore checked.
type ownEncoding struct {
	*methodPair
	needsAddress bool  // the encoder has a pointer receiver
	decodesCopy  bool  // the decoder has a value receiver
	embedded     []int // the indexes of the embedded fields that encode themselves
	mayHide      bool  // it may inherit methods that know nothing of its other fields
}

// ownEncodingOf returns nil unless t encodes itself.
func ownEncodingOf(t reflect.Type) *ownEncoding {
	pair, _ := methodsOf(t)
	if pair == nil {
		return nil
	}

	e := &ownEncoding{methodPair: pair, needsAddress: !t.Implements(pair.encoder), decodesCopy: t.Implements(pair.decoder)}
	if t.Kind() == reflect.Struct {
		for i := range t.NumField() {
			if field := t.Field(i); field.Anonymous && (encodesItself(field.Type) || field.Type.Implements(pair.encoder)) {
				e.embedded = append(e.embedded, i)
			}
		}
	}

	if len(e.embedded) > 0 {
		inner := ownEncodingOf(t.Field(e.embedded[0]).Type)
		e.mayHide = t.NumField() > 1 || inner != nil && inner.mayHide
	}
	return e
}

// check returns an error if there is evidence that the methods do not deliver v. If callEncoder is set, it also
// returns the error of the encoder.
func (e *ownEncoding) check(v reflect.Value, callEncoder bool) error {
	switch {
	case e.decodesCopy && !isZero(v):
		return fmt.Errorf("%v cannot decode itself; declare %s for it, with a pointer receiver", v.Type(), e.decoder.Method(0).Name)
	case !e.mayHide && !callEncoder:
		return nil
	}

	// Package reflect does not tell whether a method is promoted from an embedded field, but a copy does.
	return catchPanic(func() error {
		data, err := e.encode(pointerToCopy(v).Interface())
		if err != nil || !e.mayHide {
			return err
		}

		copied := reflect.New(v.Type())
		if err := e.decode(copied.Interface(), data); err != nil {
			return err
		}
		return checkEmbedding(v, copied.Elem())
	})
}

var errHiddenField = errors.New("the field would be lost, because its struct inherits the encoding of an embedded field; " +
	"give the embedded field a name")

// checkEmbedding returns an error if v has the methods of an embedded field, and copied lacks another field.
func checkEmbedding(v, copied reflect.Value) error {
	e := describeType(v.Type()).own
	if e == nil || !e.mayHide {
		return nil
	}

	for i := range v.NumField() {
		if !slices.Contains(e.embedded, i) && !isZero(copied.Field(i)) {
			return nil // no method of an embedded field can have set it
		}
	}

	for i := range v.NumField() {
		var err error
		switch {
		case slices.Contains(e.embedded, i) && !isZero(copied.Field(i)):
			err = checkEmbedding(v.Field(i), copied.Field(i))
		case !isZero(v.Field(i)):
			err = errHiddenField
		}
		if err != nil {
			return inField(v.Type(), i, err)
		}
	}
	return nil
}
