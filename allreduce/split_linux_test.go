package allreduce_test

import (
	"context"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// TestSplitDescriptorCount checks that a subgroup uses at most two file descriptors per rank and
// peer.
func TestSplitDescriptorCount(t *testing.T) {
	leak.Check(t)
	const ranks, neighbors = 4, 3
	c := allreduce.Config{Drivers: []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.1"})}}
	requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
		before, err := countDescriptors(ctx, g)
		if err != nil {
			return err
		}
		sub, err := g.Split(ctx, 0, 0)
		if err != nil {
			return err
		}
		defer sub.Close()
		if err := allreduce.AllReduce(ctx, sub, make([]float32, 100_000), reduce.Sum); err != nil {
			return err
		}
		after, err := countDescriptors(ctx, g)
		assert.LessOrEqual(t, after-before, 2*ranks*neighbors)
		return err
	}))
}

// countDescriptors counts the open file descriptors of the process while all ranks of g are idle.
func countDescriptors(ctx context.Context, g *allreduce.Group) (int, error) {
	if err := g.Barrier(ctx); err != nil {
		return 0, err
	}
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return 0, err
	}
	return len(open), g.Barrier(ctx)
}
