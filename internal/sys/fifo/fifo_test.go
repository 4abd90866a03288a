package fifo

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestQueueBehavesLikeSlice(t *testing.T) {
	const maxLen = 40
	rnd := testenv.Rand(t)
	var q Queue[int]
	var want []int
	for value := range 5000 {
		if len(want) == 0 || (len(want) < maxLen && rnd.IntN(2) == 0) {
			entry := q.Push()
			require.Zero(t, *entry)
			*entry = value
			want = append(want, value)
		} else {
			i := rnd.IntN(len(want))
			require.Equal(t, want[i], q.Take(i))
			want = slices.Delete(want, i, i+1)
		}
		require.Equal(t, want, q.All())
	}
	require.LessOrEqual(t, cap(q.entries), 4*maxLen)
}
