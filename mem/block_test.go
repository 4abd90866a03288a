package mem_test

import (
	"math"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

func TestAlloc(t *testing.T) {
	page := os.Getpagesize()
	for _, n := range []int{0, 1, page - 1, page, page + 1, 3 << 20} {
		for _, huge := range []bool{false, true} {
			b, err := mem.Alloc(n)
			require.NoError(t, err)
			if huge {
				hostmem.AdviseHuge(b.Memory().Bytes())
			}

			bytes := b.Memory().Bytes()
			assert.Equal(t, n, len(bytes))
			assert.Equal(t, n, cap(bytes))
			assert.Equal(t, mem.Host, b.Memory().Kind())

			// Every byte must be zero and writable.
			for i := range bytes {
				if bytes[i] != 0 {
					t.Fatalf("byte %d of %d is not zero", i, n)
				}
				bytes[i] = 0xff
			}

			if n > 0 && !aligned(b.Memory()) {
				t.Errorf("block of %d bytes does not begin on a page boundary", n)
			}
			assert.NoError(t, b.Close())
		}
	}
}

func TestBlockCloseTwice(t *testing.T) {
	b, err := mem.Alloc(10)
	require.NoError(t, err)
	require.NoError(t, b.Close())

	assert.Error(t, b.Close(), "the second Close returned nil")
	assert.Error(t, b.Pin(), "Pin of a closed block returned nil")
	assert.Zero(t, b.Memory().Len(), "a closed block still has bytes")
}

func TestAllocErrors(t *testing.T) {
	for _, n := range []int{-1, math.MaxInt} {
		_, err := mem.Alloc(n)
		assert.ErrorContains(t, err, "out of range", "Alloc(%d)", n)
	}

	if testenv.Race {
		t.Skip("with -race, blocks are on the Go heap, where running out of memory is fatal")
	}
	_, err := mem.Alloc(1 << 60)
	require.Error(t, err, "a block of 2^60 bytes was mapped")
	for _, want := range []string{"1073741824 GiB", "allocate less, or "} {
		assert.ErrorContains(t, err, want)
	}
}

func TestPin(t *testing.T) {
	b, err := mem.Alloc(1)
	require.NoError(t, err)
	defer b.Close()
	testenv.Need(t, "mlock", b.Pin)
	assert.Equal(t, mem.Pinned, b.Memory().Kind(), "pinned block")
}

// aligned reports whether m begins on a page boundary.
func aligned(m mem.Memory) bool { return m.Address()%uintptr(os.Getpagesize()) == 0 }
