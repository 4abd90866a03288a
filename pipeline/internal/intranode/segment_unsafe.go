package intranode

import "unsafe"

// A segment is a typed view of a control segment.
type segment struct {
	bytes    []byte
	headers  [2]*header
	signals  *uint64
	released *uint64
	// probe holds the address of the rank's Probe once probed is 1.
	probe, probed *uint64
}

// newSegment returns a view of b, which must be page-aligned.
func newSegment(b []byte) segment {
	at := func(off int) unsafe.Pointer { return unsafe.Pointer(&b[off]) }
	return segment{
		bytes: b, headers: [2]*header{(*header)(at(0)), (*header)(at(headerSize))},
		signals: (*uint64)(at(signalsOffset)), released: (*uint64)(at(releasedOffset)),
		probe: (*uint64)(at(probeOffset)), probed: (*uint64)(at(probedOffset)),
	}
}

// word returns the word at off, which must be a multiple of 8.
func (s *segment) word(off int) *uint64 { return (*uint64)(unsafe.Pointer(&s.bytes[off])) }

// payload returns the header's data as bytes.
func (hdr *header) payload() []byte { return (*[inlineSize]byte)(unsafe.Pointer(&hdr.data))[:] }
