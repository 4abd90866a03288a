package intranode

import "unsafe"

// segment gives the words of a rank's control segment their types.
type segment struct {
	bytes    []byte
	lines    [2]*line
	signals  *uint64
	released *uint64
	// probe is the address of a word of private memory, there once probed is 1.
	probe, probed *uint64
}

// newSegment views b, which begins on a page boundary.
func newSegment(b []byte) segment {
	at := func(off int) unsafe.Pointer { return unsafe.Pointer(&b[off]) }
	return segment{bytes: b, lines: [2]*line{(*line)(at(0)), (*line)(at(lineStride))}, signals: (*uint64)(at(signalsAt)), released: (*uint64)(at(releasedAt)),
		probe: (*uint64)(at(probeAt)), probed: (*uint64)(at(probedAt))}
}

// word is the word at off, a multiple of 8.
func (s *segment) word(off int) *uint64 { return (*uint64)(unsafe.Pointer(&s.bytes[off])) }

// payload is the line's room as bytes.
func (l *line) payload() []byte { return (*[lineRoom]byte)(unsafe.Pointer(&l.room))[:] }
