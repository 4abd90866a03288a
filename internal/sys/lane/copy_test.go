package lane

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
)

// Copy has the same effect as the built-in copy, also if the buffers overlap or differ in length.
func TestCopy(t *testing.T) {
	for _, n := range []int{0, minString - 1, minString, 3*minString + 7, preempt.MaxBytes + 5} {
		original := pattern(n, 2*n+2*aliasPeriod)
		for _, distance := range []int{0, 1, CacheLine, max(n-1, 0), n, n + aliasPeriod - n%aliasPeriod + 4} {
			for _, offsets := range [][2]int{{0, distance}, {distance, 0}} {
				for _, extra := range [][2]int{{0, 9}, {9, 0}} {
					run := func(copyBytes func(dst, src []byte) int) []byte {
						b := bytes.Clone(original)
						require.Equal(t, n, copyBytes(b[offsets[0]:][:n+extra[0]], b[offsets[1]:][:n+extra[1]]))
						return b
					}
					want := run(func(dst, src []byte) int { return copy(dst, src) })
					require.True(t, bytes.Equal(want, run(Copy)), "%d bytes at offsets %v", n, offsets)
				}
			}
		}
	}
}
