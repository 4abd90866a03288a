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
		var containing []*Registration
		var same *Registration
		for _, r := range list {
			if _, contains := mem.Contains(r.memory, buf); contains {
				containing = append(containing, r)
			}
			if sameRange(r.memory, buf) {
				same = r
			}
		}
		require.Same(t, same, x.find(buf))
		found := slices.Collect(x.containing(buf))
		require.True(t, same == nil || found[0] == same)
		byRange := func(a, b *Registration) int { return compareRanges(a.memory, b.memory) }
		slices.SortFunc(found, byRange)
		slices.SortFunc(containing, byRange)
		require.True(t, slices.Equal(containing, found))

		if same == nil {
			list = append(list, &Registration{entry: entry{memory: buf}})
			x.add(list[len(list)-1])
		}
	}
	assert.ElementsMatch(t, list, slices.Collect(x.all()))
}

func depthOf(n *node) int {
	if n == nil {
		return 0
	}
	return 1 + max(depthOf(n.left), depthOf(n.right))
}

func TestIndexStaysBalanced(t *testing.T) {
	const n = 10_000
	memory := mem.Bytes(make([]byte, 2*n))

	var x index
	for i := range n {
		x.add(&Registration{entry: entry{memory: memory.Slice(i, n)}})
	}
	assert.Less(t, depthOf(x.root), 100, "about 30 is usual")
}
