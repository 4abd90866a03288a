// Package text reads the text files of the commands, as editors, shells and spreadsheets save them.
package text

import (
	"bytes"
	"io"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/ringo-ccl/ringo/internal/input"
)

// ReadFile returns the contents of a file of the given kind, as [Decode] does.
func ReadFile(path string, kind input.Kind) ([]byte, error) {
	data, err := kind.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return Decode(data)
}

// Read is like [ReadFile] for a stream.
func Read(r io.Reader, kind input.Kind) ([]byte, error) {
	data, err := kind.Read(r)
	if err != nil {
		return nil, err
	}
	return Decode(data)
}

// Decode returns data in UTF-8 without a byte order mark. The mark may announce UTF-16, which Windows PowerShell
// writes when it redirects output.
func Decode(data []byte) ([]byte, error) {
	if utf8.Valid(data) { // saves the copy, which would double the memory for a large file
		return input.TrimMark(data), nil
	}

	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	return text, err
}

// DecodeYAML is [input.DecodeJSON] for YAML. It fills in the rest of v despite an unknown key or a wrong type, and
// leaves v as it is if the text is empty.
func DecodeYAML(text []byte, v any) error {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	err := decoder.Decode(v)

	// A final "---" begins an empty document, which drops nothing.
	for err == nil {
		var further any
		err = decoder.Decode(&further)
		if further != nil {
			return input.ErrFurtherDocument
		}
	}
	if err == io.EOF {
		return nil
	}
	return err
}
