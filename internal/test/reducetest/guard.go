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
	g := guardedBuffer{all: make([]byte, 2*guardSize+start+len(b)), start: guardSize + start, n: len(b)}
	copy(g.all[start:], guard)
	copy(g.bytes(), b)
	copy(g.all[g.start+g.n:], guard)
	return g
}

func (g guardedBuffer) bytes() []byte { return g.all[g.start : g.start+g.n] }

// intact reports whether the guard bytes are unmodified.
func (g guardedBuffer) intact() bool {
	return bytes.Equal(g.all[g.start-guardSize:g.start], guard) && bytes.Equal(g.all[g.start+g.n:], guard)
}
