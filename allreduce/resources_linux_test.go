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
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// sharedBytes returns the amount of shared memory that this process has mapped.
func sharedBytes(t *testing.T) int {
	t.Helper()
	mappings, err := os.ReadFile("/proc/self/maps")
	assert.NoError(t, err)

	n := 0
	for line := range strings.Lines(string(mappings)) {
		if !strings.Contains(line, "memfd:ringo") {
			continue
		}
		var from, to int
		if _, err := fmt.Sscanf(line, "%x-%x", &from, &to); err == nil {
			n += to - from
		}
	}
	return n
}

// TestManyBuffers checks that thousands of allocations need few file descriptors and little extra
// memory, and that Free unmaps them.
func TestManyBuffers(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	var old unix.Rlimit
	require.NoError(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &old))
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 256, Max: old.Max}); err != nil {
		testenv.Missing(t, "rlimit", err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &old)

	for _, name := range []string{"shm", "tcp"} {
		checkManyBuffers(t, name)
	}
}

func checkManyBuffers(t *testing.T, driver string) {
	const count, length = 10_000, 1000
	const totalBytes = 4 * count * length

	// The ranks share the process, so rank 1 waits while rank 0 allocates or frees, and measures.
	rank0Allocated := make(chan struct{})
	rank0Freed := make(chan struct{})

	requireNoErrors(t, runGroup(t, 2, using(driverNamed(driver)), func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			<-rank0Allocated
		}
		before := sharedBytes(t)
		tensors, err := allocTensors(g, count, length)
		if g.Rank() == 0 {
			assert.LessOrEqual(t, sharedBytes(t)-before, totalBytes*5/4, "%s: bytes mapped", driver)
			close(rank0Allocated)
			defer close(rank0Freed)
		}
		if err != nil {
			return err
		}

		if err := sumSomeTensors(ctx, g, tensors); err != nil {
			return err
		}
		if err := g.Barrier(ctx); err != nil {
			return err
		}

		if g.Rank() == 1 {
			<-rank0Freed
		}
		before = sharedBytes(t)
		for _, x := range tensors {
			if err := allreduce.Free(g, x); err != nil {
				return err
			}
		}
		if g.Rank() == 0 && driver == "shm" { // over TCP, the memory is not shared
			assert.GreaterOrEqual(t, before-sharedBytes(t), totalBytes, "bytes unmapped")
		}
		return nil
	}))
}

func allocTensors(g *allreduce.Group, count, length int) ([][]float32, error) {
	tensors := make([][]float32, count)
	for i := range tensors {
		x, err := allreduce.Alloc[float32](g, length)
		if err != nil {
			return nil, fmt.Errorf("tensor %d: %w", i, err)
		}
		tensors[i] = x
	}
	return tensors, nil
}

// sumSomeTensors sums about one in a hundred tensors over two ranks.
func sumSomeTensors(ctx context.Context, g *allreduce.Group, tensors [][]float32) error {
	for i := 0; i < len(tensors); i += 97 {
		x := tensors[i]
		for k := range x {
			x[k] = float32(i)
		}
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		if k := indexOfOther(x, float32(2*i)); k >= 0 {
			return fmt.Errorf("tensor %d: element %d is %v, want %d", i, k, x[k], 2*i)
		}
	}
	return nil
}

// TestSplitDescriptorCount checks that a subgroup uses at most two file descriptors per rank and
// peer.
func TestSplitDescriptorCount(t *testing.T) {
	leak.Check(t)
	const ranks = 4
	const peers = ranks - 1
	requireNoErrors(t, runGroup(t, ranks, using(tcpDriver()), func(ctx context.Context, g *allreduce.Group) error {
		before, err := countDescriptors(ctx, g)
		if err != nil {
			return err
		}

		// A subgroup connects on demand, so it has to run a collective.
		sub, err := g.Split(ctx, 0, 0)
		if err != nil {
			return err
		}
		defer sub.Close()
		if err := allreduce.AllReduce(ctx, sub, make([]float32, 100_000), reduce.Sum); err != nil {
			return err
		}

		after, err := countDescriptors(ctx, g)
		assert.LessOrEqual(t, after-before, 2*ranks*peers)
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
