package intranode

import "unsafe"

// segment gives the words of a rank's control segment their types.
type segment struct {
	bytes    []byte
	headers  [2]*header
	signals  *uint64
	released *uint64
	// probe is the address of a word of private memory, there once probed is 1.
	probe, probed *uint64
}

// newSegment views b, which begins on a page boundary.
func newSegment(b []byte) segment {
	at := func(off int) unsafe.Pointer { return unsafe.Pointer(&b[off]) }
	return segment{bytes: b, headers: [2]*header{(*header)(at(0)), (*header)(at(headerStride))}, signals: (*uint64)(at(signalsOffset)), released: (*uint64)(at(releasedOffset)),
		probe: (*uint64)(at(probeOffset)), probed: (*uint64)(at(probedOffset))}
}

// word is the word at off, a multiple of 8.
func (s *segment) word(off int) *uint64 { return (*uint64)(unsafe.Pointer(&s.bytes[off])) }

// payload is the line's room as bytes.
func (l *header) payload() []byte { return (*[inlineSize]byte)(unsafe.Pointer(&l.data))[:] }
