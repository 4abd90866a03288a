package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// residentMiB returns the resident memory of the process, counting shared pages once.
func residentMiB(t *testing.T) int {
	debug.FreeOSMemory()
	text, err := os.ReadFile("/proc/self/smaps_rollup")
	assert.NoError(t, err)
	_, rest, _ := strings.Cut(string(text), "Pss:")
	var kib int
	_, err = fmt.Sscan(rest, &kib)
	assert.NoError(t, err)
	return kib >> 10
}

// TestMemoryBound measures the memory that groups hold after reductions of buffers that are larger
// than the bound. Groups keep their scratch memory, so this is also the peak.
func TestMemoryBound(t *testing.T) {
	testenv.Long(t)
	if testenv.Race {
		t.Skip("the race detector needs memory of its own")
	}
	type large [16 << 10]byte
	converting := []allreduce.Request{
		{Type: reduce.BF16, Op: reduce.Sum},
		{Type: reduce.BF16, Op: reduce.Sum.Prescale(0.25)},
		{Type: reduce.Float32, Op: reduce.Sum.Prescale(0.25)},
		{Type: reduce.Int8, Op: reduce.Avg},
	}
	structs := []allreduce.Request{{Type: reduce.TypeOf[large](), Op: reduce.Func("keep", true, func(_, _ []large) {})}}
	all := []schedule.Collective{schedule.ReduceScatter, schedule.AllReduce, schedule.Reduce, schedule.Scan}
	src, auto := slices.Repeat([]byte{0x3c}, 72<<20), allreduce.Config{}
	for _, c := range []struct {
		name        string
		configs     []allreduce.Config
		collectives []schedule.Collective
		requests    []allreduce.Request
	}{
		{"one host", shmHostConfigs([]int{0, 0, 0}, auto), all, converting},
		{"two hosts", shmHostConfigs([]int{0, 0, 1}, auto), all, converting},
		{"hierarchical", shmHostConfigs([]int{0, 0, 1}, withAlgorithm(auto, "hierarchical")), all[1:2], converting},
		{"large structs", hostConfigs(make([]int, 18), auto), all[:1], structs},
		{"128 ranks", slices.Repeat([]allreduce.Config{using(drivers()["tcp"]())}, 128), all[:1], converting[:1]},
	} {
		t.Run(c.name, func(t *testing.T) {
			ranks, src := len(c.configs), src
			if ranks == 128 {
				src = src[:36<<20] // twice as large in float32
			}
			size := len(src)
			if !slices.Contains(c.collectives, schedule.AllReduce) {
				size /= ranks
			}
			results := slices.Repeat([]byte{1}, ranks*size)
			before := residentMiB(t)
			requireNoErrors(t, runRanks(t, c.configs, func(_ context.Context, g *allreduce.Group) (err error) {
				ctx, dst := t.Context(), results[g.Rank()*size:][:size]
				for _, r := range c.requests {
					for _, r.Collective = range c.collectives {
						r.Src, r.Dst = mem.Bytes(src), mem.Bytes(dst)
						if r.Collective.HasBlocks() {
							r.Dst = mem.Bytes(dst[:len(src)/ranks])
						}
						err = errors.Join(err, g.Do(ctx, r))
					}
				}
				if err = errors.Join(err, g.Barrier(ctx)); g.Rank() == 0 {
					perRank := (residentMiB(t) - before) / ranks
					t.Logf("%d MiB per rank", perRank)
					assert.LessOrEqual(t, perRank, 64)
				}
				return errors.Join(err, g.Barrier(ctx))
			}))
			runtime.KeepAlive(results)
			runtime.KeepAlive(src)
		})
	}
}
