package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// joinAllocation returns the median number of bytes that a rank allocates for records in Join. Unlike
// the mean, it omits the ranks that coordinate the others.
func joinAllocation(t *testing.T, ranks int) int {
	cmd := execute(t, "join-allocation", "-np", strconv.Itoa(ranks), "--label=false")
	cmd.Env = append(cmd.Env, "GOMAXPROCS=1") // at both sizes, however many CPUs there are
	r := cmdtest.Run(t, cmd)
	require.Zero(t, r.Status, r.Stderr)
	assert.NotContains(t, r.Stderr, "WARN")

	var counts []int
	for line := range strings.Lines(r.Stdout) {
		var bytes int
		_, err := fmt.Sscan(line, &bytes)
		require.NoError(t, err, line)
		counts = append(counts, bytes)
	}
	require.Len(t, counts, ranks)
	slices.Sort(counts)
	return counts[ranks/2]
}

// Whatever a rank does for each other rank is quadratic on a host. Allocated bytes stand for that work,
// because they can be counted on a busy machine.
func TestJoinCostPerPeer(t *testing.T) {
	testenv.Long(t)
	const (
		small, large = 4, 36
		limit        = 2500 // bytes per peer
	)
	perPeer := (joinAllocation(t, large) - joinAllocation(t, small)) / (large - small)
	t.Logf("Join allocates %d bytes per peer", perPeer)
	assert.LessOrEqual(t, perPeer, limit)
}
