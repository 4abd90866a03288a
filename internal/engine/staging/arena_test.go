package staging

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/mem"
)

func TestArena(t *testing.T) {
	memory := make([]byte, 8*cacheLine)
	a := NewArena(&Unregistered{M: mem.Of(memory)})
	take := func(n, wantLine int) Mark {
		t.Helper()
		s, ok := a.Take(n)
		require.True(t, ok)
		require.Len(t, s.Bytes, n)
		require.Equal(t, wantLine*cacheLine, s.Off)
		require.Same(t, &memory[s.Off], &s.Bytes[0])
		return a.Mark()
	}
	refuse := func(n int, reason string) {
		t.Helper()
		_, ok := a.Take(n)
		require.False(t, ok, reason)
	}

	refuse(len(memory)+1, "larger than the arena")
	first := take(2*cacheLine+1, 0)
	second := take(3*cacheLine, 3)
	refuse(3*cacheLine, "two lines are free")

	a.FreeTo(first)
	refuse(4*cacheLine, "a span does not wrap around")
	third := take(3*cacheLine, 0)
	refuse(1, "the skipped lines are not free")

	a.FreeTo(second)
	a.FreeTo(third)
	take(7*cacheLine, 0) // an empty arena has room wherever its head is
	a.FreeTo(third)      // the mark of a call without memory is now behind the tail
	take(1, 7)
	refuse(1, "full")
}

func TestZeroArena(t *testing.T) {
	var a Arena
	_, ok := a.Take(0)
	assert.True(t, ok)
	_, ok = a.Take(1)
	assert.False(t, ok)
}
