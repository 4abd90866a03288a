package input

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
)

// ErrFurtherDocument is the error for a description that goes on after its first document.
var ErrFurtherDocument = errors.New("the file goes on after its first document; " +
	"check its brackets, or put each description in its own file")

// DecodeJSON stores a description that a user has written in v. It rejects unknown keys, repeated keys and further
// documents, so that nothing is dropped in silence. The case of a struct's keys does not matter.
func DecodeJSON(text []byte, v any) error {
	text = TrimMark(text)
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(v); err == io.EOF {
		return errors.New("the file is empty")
	} else if err != nil {
		return WithoutGoTypes(err)
	}

	if _, err := decoder.Token(); err != io.EOF {
		return ErrFurtherDocument
	}
	return checkKeys(text, v)
}

// UnmarshalJSON is like [DecodeJSON], but skips unknown keys. Use it if v declares only some fields of a format.
func UnmarshalJSON(text []byte, v any) error {
	if err := json.Unmarshal(text, v); err != nil {
		return WithoutGoTypes(err)
	}
	return checkKeys(text, v)
}

// TrimMark removes the byte order mark with which some editors begin a file in UTF-8.
func TrimMark(text []byte) []byte { return bytes.TrimPrefix(text, []byte("\uFEFF")) }
