package deque

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestList compares a list with a slice while both grow and then shrink.
func TestList(t *testing.T) {
	const steps = 2000
	r := testenv.Rand(t)
	var list List[int]
	var want []int

	for step := range steps {
		if inserts := r.IntN(steps) >= step; inserts || len(want) == 0 {
			i := r.IntN(len(want) + 1)
			list.Insert(i, step)
			want = slices.Insert(want, i, step)
		} else {
			i := r.IntN(len(want))
			list.Delete(i)
			want = slices.Delete(want, i, i+1)
		}
		require.Equal(t, want, list.All())
		require.Equal(t, len(want), list.Len())
	}
}

func TestChangesAtTheFrontMoveNothing(t *testing.T) {
	var list List[int]
	for i := range 100 {
		list.Insert(i, i)
	}
	middle := &list.All()[50]

	list.Delete(0)
	require.Equal(t, 50, *middle)
	list.Insert(0, 0)
	require.Equal(t, 50, *middle)
}
