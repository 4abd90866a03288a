package membership

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"io"
)

// A value in the store is a format byte followed by varints and length-prefixed strings. JSON would
// dominate the start-up of a large job, in which every rank decodes an entry for every other rank.
const (
	formatPlain = iota + 1
	formatDeflate
)

const (
	deflateAbove = 32 << 10 // bytes; smaller values are stored plain
	maxInflated  = 64 << 20 // bytes; limits what a malformed value can inflate to
	maxList      = 1 << 20  // elements; limits what a malformed length can allocate
)

var errMalformed = errors.New("malformed value; check that all ranks run the same version and that no other program writes these keys")

// A message lists its fields to a codec, which either encodes or decodes them.
type message interface{ code(c *codec) }

// A codec appends the fields that it is given to buf or, if decoding, fills them from buf. Malformed
// input sets failed, which is checked once at the end.
type codec struct {
	buf      []byte // the output so far, or the remaining input
	input    string // the whole input; decoded strings are substrings
	decoding bool
	failed   bool
}

func encode(m message) []byte {
	c := codec{buf: make([]byte, 0, 64)}
	c.buf = append(c.buf, formatPlain)
	m.code(&c)
	if len(c.buf) <= deflateAbove {
		return c.buf
	}

	body := c.buf[1:]
	out := bytes.NewBuffer([]byte{formatDeflate})
	w, _ := flate.NewWriter(out, flate.BestSpeed) // fails only for an invalid level
	_, _ = w.Write(body)                          // writing to memory cannot fail
	_ = w.Close()
	return out.Bytes()
}

func decode(b []byte, m message) error {
	body, err := plainBody(b)
	if err != nil {
		return err
	}

	c := codec{buf: body, input: string(body), decoding: true}
	m.code(&c)
	if c.failed || len(c.buf) > 0 {
		return errMalformed
	}
	return nil
}

// plainBody removes the format byte from a value, and inflates the rest if necessary.
func plainBody(b []byte) ([]byte, error) {
	if len(b) == 0 {
		return nil, errMalformed
	}

	format, body := b[0], b[1:]
	switch format {
	case formatPlain:
		return body, nil
	case formatDeflate:
		inflater := flate.NewReader(bytes.NewReader(body))
		inflated, err := io.ReadAll(io.LimitReader(inflater, maxInflated))
		if err != nil {
			return nil, errMalformed
		}
		return inflated, nil
	default:
		return nil, errMalformed
	}
}

func (c *codec) writeVarint(n int64) { c.buf = binary.AppendVarint(c.buf, n) }

func (c *codec) readVarint() int64 {
	n, size := binary.Varint(c.buf)
	if size <= 0 {
		c.failed = true
		return 0
	}
	c.buf = c.buf[size:]
	return n
}

// length writes and returns n or, if decoding, ignores n and returns the length that it reads. Each of
// the elements that follow must take at least one byte.
func (c *codec) length(n int) int {
	if !c.decoding {
		c.writeVarint(int64(n))
		return n
	}

	n = int(c.readVarint())
	if n < 0 || n > len(c.buf) {
		c.failed = true
		return 0
	}
	return n
}

func (c *codec) int(fields ...*int)     { codeNumbers(c, fields) }
func (c *codec) uint(fields ...*uint64) { codeNumbers(c, fields) }

func (c *codec) ints(list *[]int) {
	codeList(c, list, func(n *int, c *codec) { c.int(n) })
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
		n := c.length(len(*f))
		if c.decoding {
			start := len(c.input) - len(c.buf)
			*f = c.input[start : start+n]
			c.buf = c.buf[n:]
		} else {
			c.buf = append(c.buf, *f...)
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
