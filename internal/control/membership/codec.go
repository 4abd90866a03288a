package membership

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"io"
	"strings"
)

// A value in the store is a format byte followed by varints and length-prefixed strings. JSON would
// dominate the start-up of a large job, in which every rank decodes an entry for every other rank.
//
// Those entries repeat host names and settings. A string that has occurred before is therefore written as
// its negated length and its offset. Unlike compression, that also saves the memory of the decoded value.
const (
	formatPlain   = iota + 3 // 1 and 2 had no references to earlier strings
	formatDeflate            // followed by the inflated length
)

const (
	deflateAbove  = 32 << 10 // bytes; smaller values are stored plain
	maxInflated   = 64 << 20 // bytes; limits what a malformed value can inflate to
	maxList       = 1 << 20  // elements; limits what a malformed length can allocate
	minReferenced = 4        // bytes; a reference to a shorter string would save nothing
)

var errMalformed = errors.New("malformed value; check that all ranks run the same version and that no other program writes these keys")

// A message lists its fields to a codec, which either encodes or decodes them.
type message interface{ code(c *codec) }

// A codec appends the fields that it is given to output or, if decoding, fills them from input. Malformed
// input sets failed, which is checked once at the end.
type codec struct {
	output  []byte
	offsets map[string]int // of the strings in output

	decoding bool
	input    string // decoded strings are substrings of it
	rest     string // the part of input that is not decoded yet
	failed   bool
}

func encode(m message) []byte {
	c := codec{output: make([]byte, 0, 64), offsets: map[string]int{}}
	m.code(&c)
	if len(c.output) <= deflateAbove {
		return append([]byte{formatPlain}, c.output...)
	}

	out := bytes.NewBuffer(binary.AppendUvarint([]byte{formatDeflate}, uint64(len(c.output))))
	w, _ := flate.NewWriter(out, flate.BestSpeed) // fails only for an invalid level
	_, _ = w.Write(c.output)                      // writing to memory cannot fail
	_ = w.Close()
	return out.Bytes()
}

func decode(b []byte, m message) error {
	body, err := plainBody(b)
	if err != nil {
		return err
	}

	c := codec{decoding: true, input: body, rest: body}
	m.code(&c)
	if c.failed || c.rest != "" {
		return errMalformed
	}
	return nil
}

// plainBody removes the format byte from a value, and inflates the rest if necessary.
func plainBody(b []byte) (string, error) {
	if len(b) == 0 {
		return "", errMalformed
	}

	format, body := b[0], b[1:]
	switch format {
	case formatPlain:
		return string(body), nil
	case formatDeflate:
		return inflate(body)
	default:
		return "", errMalformed
	}
}

// inflate decompresses the body of a value in formatDeflate.
func inflate(body []byte) (string, error) {
	length, size := binary.Uvarint(body)
	if size <= 0 || length > maxInflated {
		return "", errMalformed
	}

	var inflated strings.Builder
	inflated.Grow(int(length))
	inflater := flate.NewReader(bytes.NewReader(body[size:]))
	if _, err := io.CopyN(&inflated, inflater, int64(length)); err != nil {
		return "", errMalformed
	}
	return inflated.String(), nil
}

func (c *codec) writeVarint(n int64) { c.output = binary.AppendVarint(c.output, n) }

func (c *codec) readVarint() int64 {
	head := c.rest[:min(len(c.rest), binary.MaxVarintLen64)]
	n, size := binary.Varint([]byte(head))
	if size <= 0 {
		c.failed = true
		return 0
	}
	c.rest = c.rest[size:]
	return n
}

func (c *codec) writeString(s string) {
	if offset, seen := c.offsets[s]; seen {
		c.writeVarint(-int64(len(s)))
		c.writeVarint(int64(offset))
		return
	}

	c.writeVarint(int64(len(s)))
	if len(s) >= minReferenced {
		c.offsets[s] = len(c.output)
	}
	c.output = append(c.output, s...)
}

func (c *codec) readString() string {
	length := c.readVarint()
	if length < 0 {
		return c.substring(c.readVarint(), -length)
	}

	s := c.substring(int64(len(c.input)-len(c.rest)), length)
	c.rest = c.rest[len(s):]
	return s
}

// substring returns a part of the input, or fails if that is out of range.
func (c *codec) substring(offset, length int64) string {
	if offset < 0 || length < 0 || length > int64(len(c.input))-offset {
		c.failed = true
		return ""
	}
	return c.input[offset : offset+length]
}

// length writes and returns n or, if decoding, ignores n and returns the length that it reads. Each of
// the elements that follow must take at least one byte.
func (c *codec) length(n int) int {
	if !c.decoding {
		c.writeVarint(int64(n))
		return n
	}

	n = int(c.readVarint())
	if n < 0 || n > len(c.rest) {
		c.failed = true
		return 0
	}
	return n
}

// atEnd reports whether a value that is being decoded has no further fields. The saved state of a store may hold values
// of an earlier release, so a message calls atEnd before the fields that those lack.
func (c *codec) atEnd() bool { return c.decoding && c.rest == "" }

func (c *codec) int(fields ...*int)     { codeNumbers(c, fields) }
func (c *codec) uint(fields ...*uint64) { codeNumbers(c, fields) }

func (c *codec) ints(list *[]int) {
	codeList(c, list, func(n *int, c *codec) { c.int(n) })
}

func (c *codec) uints(list *[]uint64) {
	codeList(c, list, func(n *uint64, c *codec) { c.uint(n) })
}

func (c *codec) strings(list *[]string) {
	codeList(c, list, func(s *string, c *codec) { c.string(s) })
}

func (c *codec) bool(fields ...*bool) {
	for _, f := range fields {
		switch {
		case c.decoding:
			*f = c.readVarint() != 0
		case *f:
			c.writeVarint(1)
		default:
			c.writeVarint(0)
		}
	}
}

func (c *codec) string(fields ...*string) {
	for _, f := range fields {
		if c.decoding {
			*f = c.readString()
		} else {
			c.writeString(*f)
		}
	}
}

func codeNumbers[T int | uint64](c *codec, fields []*T) {
	for _, f := range fields {
		if c.decoding {
			*f = T(c.readVarint())
		} else {
			c.writeVarint(int64(*f))
		}
	}
}

func codeList[T any](c *codec, list *[]T, element func(*T, *codec)) {
	n := c.length(len(*list))
	if n > maxList {
		c.failed = true
	} else if c.decoding && n > 0 { // an empty list stays nil
		*list = make([]T, n)
	}

	for i := range *list {
		element(&(*list)[i], c)
	}
}

func codeOptional[T any](c *codec, field **T, element func(*T, *codec)) {
	present := *field != nil
	c.bool(&present)
	if !present {
		return
	}

	if c.decoding {
		*field = new(T)
	}
	element(*field, c)
}
