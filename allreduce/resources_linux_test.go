package allreduce_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// sharedBytes returns the amount of shared memory that this process has mapped.
func sharedBytes(t *testing.T) (n int) {
	t.Helper()
	maps, err := os.ReadFile("/proc/self/maps")
	require.NoError(t, err)
	for line := range strings.Lines(string(maps)) {
		var from, to int
		if _, err := fmt.Sscanf(line, "%x-%x", &from, &to); err == nil && strings.Contains(line, "memfd:ringo") {
			n += to - from
		}
	}
	return n
}

// TestManyBuffers checks that thousands of allocations need few file descriptors and little extra
// memory, and that Free unmaps them.
func TestManyBuffers(t *testing.T) {
	leak.Check(t)
	var old unix.Rlimit
	require.NoError(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &old))
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 256, Max: old.Max}); err != nil {
		t.Skip(err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &old)
	const tensors, n = 10_000, 1000
	for _, name := range []string{"shm", "tcp"} {
		ready, measured := make(chan struct{}), make(chan struct{})
		requireNoErrors(t, runGroup(t, 2, using(drivers()[name]()), func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				<-ready // so that rank 0 measures only its own allocations
			}
			before := sharedBytes(t)
			xs := make([][]float32, tensors)
			for i := range xs {
				var err error
				if xs[i], err = allreduce.Alloc[float32](g, n); err != nil {
					return fmt.Errorf("tensor %d: %w", i, err)
				}
			}
			if mapped := sharedBytes(t) - before; g.Rank() == 0 && mapped > 4*n*tensors*5/4 {
				t.Errorf("%s: %d buffers of %d bytes mapped %d bytes", name, tensors, 4*n, mapped)
			}
			if g.Rank() == 0 {
				close(ready)
			}
			for i := 0; i < tensors; i += 97 {
				for k := range xs[i] {
					xs[i][k] = float32(i)
				}
				if err := allreduce.AllReduce(ctx, g, xs[i], reduce.Sum); err != nil {
					return err
				}
				if xs[i][0] != float32(2*i) || xs[i][n-1] != float32(2*i) {
					return fmt.Errorf("tensor %d: wrong sum %v", i, xs[i][0])
				}
			}
			if err := g.Barrier(ctx); err != nil {
				return err
			}
			if g.Rank() == 1 {
				<-measured
			} else {
				defer close(measured)
			}
			before = sharedBytes(t)
			for _, x := range xs {
				if err := allreduce.Free(g, x); err != nil {
					return err
				}
			}
			if unmapped := before - sharedBytes(t); g.Rank() == 0 && name == "shm" && unmapped < 4*n*tensors {
				t.Errorf("freeing %d bytes unmapped only %d", 4*n*tensors, unmapped)
			}
			return nil
		}))
	}
}

// TestSplitDescriptorCount checks that a subgroup uses at most two file descriptors per rank and
// peer.
func TestSplitDescriptorCount(t *testing.T) {
	leak.Check(t)
	const ranks, neighbors = 4, 3
	c := using(tcp.New(tcp.Config{Listen: "127.0.0.1"}))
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
