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

	deflateAbove = 32 << 10 // bytes
	maxInflated  = 64 << 20
)

var errMalformed = errors.New("malformed value; check that all ranks run the same version and that no other program writes these keys")

// A message lists its fields to a codec, which either encodes or decodes them.
type message interface{ code(c *codec) }

type codec struct {
	buf      []byte // the output so far, or the remaining input
	input    string // the whole input; decoded strings are substrings
	decoding bool
	failed   bool
}

func encode(m message) []byte {
	c := codec{buf: append(make([]byte, 0, 64), formatPlain)}
	if m.code(&c); len(c.buf) <= deflateAbove {
		return c.buf
	}
	out := bytes.NewBuffer([]byte{formatDeflate})
	w, _ := flate.NewWriter(out, flate.BestSpeed) // fails only for an invalid level
	_, _ = w.Write(c.buf[1:])                     // writing to memory cannot fail
	_ = w.Close()
	return out.Bytes()
}

func decode(b []byte, m message) (err error) {
	if len(b) == 0 || b[0] != formatPlain && b[0] != formatDeflate {
		return errMalformed
	}
	body := b[1:]
	if b[0] == formatDeflate {
		if body, err = io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(body)), maxInflated)); err != nil {
			return errMalformed
		}
	}
	c := codec{buf: body, input: string(body), decoding: true}
	if m.code(&c); c.failed || len(c.buf) > 0 {
		return errMalformed
	}
	return nil
}

// varint appends n, or returns the next number of the input.
func (c *codec) varint(n int64) int64 {
	if !c.decoding {
		c.buf = binary.AppendVarint(c.buf, n)
		return n
	}
	n, size := binary.Varint(c.buf)
	c.buf, c.failed = c.buf[max(size, 0):], c.failed || size <= 0
	return n
}

// length is like varint for a number of elements that each take at least one byte.
func (c *codec) length(n int) int {
	if n = int(c.varint(int64(n))); c.decoding && (n < 0 || n > len(c.buf)) {
		c.failed = true
		return 0
	}
	return n
}

func codeNumbers[T int | uint64](c *codec, fields []*T) {
	for _, f := range fields {
		if n := c.varint(int64(*f)); c.decoding {
			*f = T(n)
		}
	}
}

func (c *codec) int(fields ...*int)     { codeNumbers(c, fields) }
func (c *codec) uint(fields ...*uint64) { codeNumbers(c, fields) }
func (c *codec) ints(list *[]int)       { codeList(c, list, func(n *int, c *codec) { c.int(n) }) }

func (c *codec) bool(fields ...*bool) {
	for _, f := range fields {
		switch {
		case c.decoding:
			*f = c.varint(0) != 0
		case *f:
			c.varint(1)
		default:
			c.varint(0)
		}
	}
}

func (c *codec) string(fields ...*string) {
	for _, f := range fields {
		if n := c.length(len(*f)); c.decoding {
			*f, c.buf = c.input[len(c.input)-len(c.buf):][:n], c.buf[n:]
		} else {
			c.buf = append(c.buf, *f...)
		}
	}
}

// maxList limits what a malformed length can allocate.
const maxList = 1 << 20

func codeList[T any](c *codec, list *[]T, element func(*T, *codec)) {
	if n := c.length(len(*list)); n > maxList {
		c.failed = true
	} else if c.decoding && n > 0 {
		*list = make([]T, n)
	}
	for i := range *list {
		element(&(*list)[i], c)
	}
}
