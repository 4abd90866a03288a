package buffers

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

func TestIndexMatchesList(t *testing.T) {
	random := testenv.Rand(t)
	memory := mem.Bytes(make([]byte, 1<<12))
	randomRange := func() mem.Memory {
		n := 1 + random.IntN(1<<random.IntN(12))
		return memory.Slice(random.IntN(memory.Len()-n), n)
	}

	var x index
	var list []*Registration
	for range 3000 {
		if i := random.IntN(100); i < len(list) {
			x.remove(list[i])
			list = slices.Delete(list, i, i+1)
		}

		buf := randomRange()
		near := slices.Collect(x.near(buf))
		var same *Registration
		for _, r := range list {
			if _, contains := mem.Contains(r.memory, buf); contains {
				require.True(t, slices.Contains(near, r))
			}
			if sameRange(r.memory, buf) {
				same = r
			}
		}
		require.Same(t, same, x.find(buf))

		if same == nil {
			list = append(list, &Registration{entry: entry{memory: buf}})
			x.add(list[len(list)-1])
		}
	}
	assert.ElementsMatch(t, list, x.all())
}

func TestIndexVisitsFewRegistrations(t *testing.T) {
	const n, size = 10_000, 24
	memory := mem.Bytes(make([]byte, n*size))

	var x index
	for i := range n {
		x.add(&Registration{entry: entry{memory: memory.Slice(i*size, size)}})
	}
	for i := range n {
		require.LessOrEqual(t, len(slices.Collect(x.near(memory.Slice(i*size, size)))), 4)
	}
}
