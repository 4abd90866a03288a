package staging

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/mem"
)

func TestCarver(t *testing.T) {
	memory := make([]byte, 8*cacheLine)
	c := NewCarver(&Unregistered{M: mem.Of(memory)})
	take := func(n, wantLine int) Mark {
		t.Helper()
		s, ok := c.Take(n)
		require.True(t, ok)
		require.Len(t, s.Bytes, n)
		require.Equal(t, wantLine*cacheLine, s.Off)
		require.Same(t, &memory[s.Off], &s.Bytes[0])
		return c.Mark()
	}
	refuse := func(n int, reason string) {
		t.Helper()
		_, ok := c.Take(n)
		require.False(t, ok, reason)
	}

	refuse(len(memory)+1, "larger than the memory")
	first := take(2*cacheLine+1, 0)
	second := take(3*cacheLine, 3)
	refuse(3*cacheLine, "two lines are free")

	c.FreeTo(first)
	refuse(4*cacheLine, "a span does not wrap around")
	third := take(3*cacheLine, 0)
	refuse(1, "the skipped lines are not free")

	c.FreeTo(second)
	c.FreeTo(third)
	take(7*cacheLine, 0) // an empty Carver has room wherever its head is
	c.FreeTo(third)      // the mark of a call without memory is now behind the tail
	take(1, 7)
	refuse(1, "full")
}

func TestZeroCarver(t *testing.T) {
	var c Carver
	_, ok := c.Take(0)
	assert.True(t, ok)
	_, ok = c.Take(1)
	assert.False(t, ok)
}
