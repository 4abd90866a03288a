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

// DecodeJSON stores a description that a user has written in v. It rejects unknown keys and further documents, so
// that nothing is dropped in silence.
func DecodeJSON(text []byte, v any) error {
	decoder := json.NewDecoder(bytes.NewReader(TrimMark(text)))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(v); err == io.EOF {
		return errors.New("the file is empty")
	} else if err != nil {
		return err
	}

	if _, err := decoder.Token(); err != io.EOF {
		return ErrFurtherDocument
	}
	return nil
}

// TrimMark removes the byte order mark with which some editors begin a file in UTF-8.
func TrimMark(text []byte) []byte { return bytes.TrimPrefix(text, []byte("\uFEFF")) }
