package reducetest

import "bytes"

// guardSize is the number of guard bytes on each side of an operand. It exceeds the widest vector
// store.
const guardSize = 128

var guard = bytes.Repeat([]byte{0xa5}, guardSize)

// guardedBuffer is an operand surrounded by guard bytes.
type guardedBuffer struct {
	all   []byte
	start int
	n     int
}

// newGuardedBuffer returns a guarded copy of b that is misaligned by start bytes.
func newGuardedBuffer(b []byte, start int) guardedBuffer {
	p := guardedBuffer{all: make([]byte, 2*guardSize+start+len(b)), start: guardSize + start, n: len(b)}
	copy(p.all[start:], guard)
	copy(p.bytes(), b)
	copy(p.all[p.start+p.n:], guard)
	return p
}

func (p guardedBuffer) bytes() []byte { return p.all[p.start : p.start+p.n] }

// intact reports whether the guard bytes are unmodified.
func (p guardedBuffer) intact() bool {
	return bytes.Equal(p.all[p.start-guardSize:p.start], guard) && bytes.Equal(p.all[p.start+p.n:], guard)
}
