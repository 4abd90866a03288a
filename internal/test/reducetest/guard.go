package reducetest

import "bytes"

// guardSize is the number of guard bytes on each side of an operand. It exceeds the widest vector
// store.
const guardSize = 128

var guard = bytes.Repeat([]byte{0xa5}, guardSize)

// guardedBuffer is an operand surrounded by guard bytes.
type guardedBuffer struct {
	all   []byte // padding for misalignment, guard, operand, guard
	start int    // offset of the operand
	n     int    // length of the operand
}

// newGuardedBuffer returns a guarded copy of b that is misaligned by the given number of bytes.
func newGuardedBuffer(b []byte, misalignment int) guardedBuffer {
	g := guardedBuffer{
		all:   make([]byte, misalignment+guardSize+len(b)+guardSize),
		start: misalignment + guardSize,
		n:     len(b),
	}
	copy(g.before(), guard)
	copy(g.bytes(), b)
	copy(g.after(), guard)
	return g
}

func (g guardedBuffer) before() []byte { return g.all[g.start-guardSize : g.start] }
func (g guardedBuffer) bytes() []byte  { return g.all[g.start : g.start+g.n] }
func (g guardedBuffer) after() []byte  { return g.all[g.start+g.n:] }

// intact reports whether the guard bytes are unmodified.
func (g guardedBuffer) intact() bool {
	return bytes.Equal(g.before(), guard) && bytes.Equal(g.after(), guard)
}
