package allreduce_test

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// residentMiB returns the resident memory of the process, counting shared pages once.
func residentMiB(t *testing.T) int {
	debug.FreeOSMemory()
	return readKiB(t, "/proc/self/smaps_rollup", "Pss") >> 10
}

// readKiB returns a size from a file in /proc.
func readKiB(t *testing.T, path, field string) int {
	text, err := os.ReadFile(path)
	assert.NoError(t, err)

	// The line has the form "Pss:   1234 kB".
	_, rest, _ := strings.Cut(string(text), field+":")
	var kib int
	_, err = fmt.Sscan(rest, &kib)
	assert.NoError(t, err)
	return kib
}

// TestMemoryBound measures the memory that groups hold after reductions of buffers that are larger
// than the bound. Groups keep their scratch memory, so this is also the peak.
func TestMemoryBound(t *testing.T) {
	testenv.Costly(t)
	if testenv.Race {
		t.Skip("the race detector needs memory of its own")
	}

	// These requests convert their input, so they need scratch memory for the converted values.
	converting := []allreduce.Request{
		{Type: reduce.BF16, Op: reduce.Sum},
		{Type: reduce.BF16, Op: reduce.Sum.Prescale(0.25)},
		{Type: reduce.Float32, Op: reduce.Sum.Prescale(0.25)},
		{Type: reduce.Int8, Op: reduce.Avg},
	}
	type large [16 << 10]byte // the largest element that an operator may have
	keep := reduce.Func("keep", true, func(_, _ []large) {})
	reductions := []schedule.Collective{schedule.ReduceScatter, schedule.AllReduce, schedule.Reduce, schedule.Scan}
	src := slices.Repeat([]byte{0x3c}, 72<<20)

	cases := []memoryBoundCase{
		{
			name:        "one host",
			configs:     shmHostConfigs([]int{0, 0, 0}, allreduce.Config{}),
			collectives: reductions,
			requests:    converting,
			src:         src,
		},
		{
			name:        "two hosts",
			configs:     shmHostConfigs([]int{0, 0, 1}, allreduce.Config{}),
			collectives: reductions,
			requests:    converting,
			src:         src,
		},
		{
			name:        "hierarchical",
			configs:     shmHostConfigs([]int{0, 0, 1}, withAlgorithm(allreduce.Config{}, "hierarchical")),
			collectives: []schedule.Collective{schedule.AllReduce},
			requests:    converting,
			src:         src,
		},
		{
			name:        "large structs",
			configs:     hostConfigs(slices.Repeat([]int{0}, 18), allreduce.Config{}),
			collectives: []schedule.Collective{schedule.ReduceScatter},
			requests:    []allreduce.Request{{Type: reduce.TypeOf[large](), Op: keep}},
			src:         src,
		},
		{
			name:        "128 ranks",
			configs:     sameConfigs(128, using(tcpDriver())),
			collectives: []schedule.Collective{schedule.ReduceScatter},
			requests:    []allreduce.Request{{Type: reduce.BF16, Op: reduce.Sum}},
			src:         src[:36<<20], // twice as large in float32
		},
	}
	for _, c := range cases {
		t.Run(c.name, c.run)
	}
}

// A memoryBoundCase runs each of its requests as each of its collectives.
type memoryBoundCase struct {
	name        string
	configs     []allreduce.Config
	collectives []schedule.Collective
	requests    []allreduce.Request // only Type and Op are set
	src         []byte              // shared by all ranks
}

func (c memoryBoundCase) run(t *testing.T) {
	const boundMiB = 64 // see poolLimit in config.go
	ranks := len(c.configs)

	// Writing to the results now makes them resident, so that they do not count as scratch memory.
	dstLen := len(c.src)
	if !slices.Contains(c.collectives, schedule.AllReduce) {
		dstLen /= ranks
	}
	results := slices.Repeat([]byte{1}, ranks*dstLen)
	before := residentMiB(t)

	requireNoErrors(t, runRanks(t, c.configs, func(_ context.Context, g *allreduce.Group) error {
		ctx := t.Context() // without the time limit of runRanks
		dst := results[g.Rank()*dstLen:][:dstLen]
		if err := c.runReductions(ctx, g, dst); err != nil {
			return err
		}

		// Between the barriers, all ranks are idle and still hold their scratch memory.
		if err := g.Barrier(ctx); err != nil {
			return err
		}
		if g.Rank() == 0 {
			perRank := (residentMiB(t) - before) / ranks
			t.Logf("%d MiB per rank", perRank)
			assert.LessOrEqual(t, perRank, boundMiB)
		}
		return g.Barrier(ctx)
	}))

	// Collecting the buffers between the two measurements would hide scratch memory.
	runtime.KeepAlive(results)
	runtime.KeepAlive(c.src)
}

func (c memoryBoundCase) runReductions(ctx context.Context, g *allreduce.Group, dst []byte) error {
	for _, r := range c.requests {
		for _, collective := range c.collectives {
			r.Collective = allreduce.Collective(collective)
			r.Src = mem.Bytes(c.src)
			r.Dst = mem.Bytes(dst)
			if collective.HasBlocks() {
				r.Dst = mem.Bytes(dst[:len(c.src)/g.Size()])
			}

			if err := g.Do(ctx, r); err != nil {
				return err
			}
		}
	}
	return nil
}

// mappedMemory returns the locked memory of the process and the number of its shared-memory mappings. Unlike
// the resident size, they do not depend on the garbage collector.
func mappedMemory(t *testing.T) (lockedKiB, shared int) {
	lockedKiB = readKiB(t, "/proc/self/status", "VmLck")

	mappings, err := os.ReadFile("/proc/self/maps")
	require.NoError(t, err)
	return lockedKiB, strings.Count(string(mappings), "/memfd:")
}

// TestCloseUnmapsMemory checks that Close releases pinned and shared memory, which leak.Check does not track.
func TestCloseUnmapsMemory(t *testing.T) {
	onEachTransport(t, func(t *testing.T, cfg allreduce.Config) {
		lockedBefore, sharedBefore := mappedMemory(t)
		requireNoErrors(t, runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.AllReduce(ctx, g, make([]float32, 2<<20), reduce.Sum)
		}))

		locked, shared := mappedMemory(t)
		assert.LessOrEqual(t, locked, lockedBefore, "KiB of pinned scratch memory")
		assert.LessOrEqual(t, shared, sharedBefore, "mappings of shared memory")
	})
}
