package bootstrap

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestSpareCPUs(t *testing.T) {
	type ranks = []hostinfo.Allowance
	tests := []struct {
		name  string
		ranks ranks
		spare []int
	}{
		{"alone", ranks{on(0, 3)}, []int{3}},
		{"large host", ranks{on(0, 255)}, []int{extension.MaxSpareCPUs}},
		{"exact fit", ranks{on(0, 1), on(0, 1)}, []int{0, 0}},
		{"remainder", ranks{on(0, 4), on(0, 4)}, []int{2, 1}},
		{"one is bound", ranks{on(0, 3), on(0, 0)}, []int{2, 0}},
		{"oversubscribed", ranks{on(7, 7), on(7, 7), on(0, 63)}, []int{0, 0, 0}},
		{"GOMAXPROCS=1", ranks{on(0, 3, quota("process", 1)), on(0, 3)}, []int{0, 2}},
		{"fractional quota", ranks{on(0, 63, quota("a", 1.9))}, []int{0}},
		{"shared quota", slices.Repeat(ranks{on(0, 63, quota("a", 4))}, 2), []int{1, 1}},
	}
	for _, test := range tests {
		for self, want := range test.spare {
			assert.Equal(t, want, shareCPUs(test.ranks, self).SpareCPUs, "%s: rank %d", test.name, self)
		}
	}
}

func TestAgreeOnConns(t *testing.T) {
	assert.Equal(t, []int{1, 4, 4, 2}, agreeOnConns([]int{1, 4, 8, 2}, nil, 1))

	// In a large group, only the neighbors in the ring get what they ask for.
	const size = connBudget
	ring := testenv.Rand(t).Perm(size)
	advice := slices.Repeat([]int{8}, size)
	for position, self := range ring {
		want := slices.Repeat([]int{1}, size)
		want[ring[(position+1)%size]] = 8
		want[ring[(position+size-1)%size]] = 8
		require.Equal(t, want, agreeOnConns(advice, ring, self), "rank %d", self)
	}
}
