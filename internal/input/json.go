package input

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// ErrFurtherDocument is the error for a description that goes on after its first document.
var ErrFurtherDocument = errors.New("the file goes on after its first document; " +
	"check its brackets, or put each description in its own file")

// DecodeJSON stores a description that a user has written in v. It rejects unknown keys, repeated keys and further
// documents, so that nothing is dropped in silence.
func DecodeJSON(text []byte, v any) error {
	text = TrimMark(text)
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(v); err == io.EOF {
		return errors.New("the file is empty")
	} else if err != nil {
		return err
	}

	if _, err := decoder.Token(); err != io.EOF {
		return ErrFurtherDocument
	}
	return checkKeys(json.NewDecoder(bytes.NewReader(text)))
}

// checkKeys reads one valid value, and returns an error if one of its objects has a key twice. Package json would keep
// only the last. Keys that differ in case count as different, because they may be the names in a map.
func checkKeys(decoder *json.Decoder) error {
	opening, err := decoder.Token()
	if _, isContainer := opening.(json.Delim); !isContainer {
		return err
	}

	seen := map[json.Token]bool{}
	for decoder.More() {
		if opening == json.Delim('{') {
			key, _ := decoder.Token()
			if seen[key] {
				return fmt.Errorf("an object has the key %q twice; remove one of them", key)
			}
			seen[key] = true
		}
		if err := checkKeys(decoder); err != nil {
			return err
		}
	}

	_, err = decoder.Token()
	return err
}

// TrimMark removes the byte order mark with which some editors begin a file in UTF-8.
func TrimMark(text []byte) []byte { return bytes.TrimPrefix(text, []byte("\uFEFF")) }
