package pipeline

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// registered makes the executor treat a block as registered memory.
type registered struct{ staging.Unregistered }

// TestSlotsFitInPool allocates the slots for huge reductions in large groups, with conversion and with
// the largest elements.
func TestSlotsFitInPool(t *testing.T) {
	const capacity = 32 << 20
	block := make([]byte, mem.MaxSlot)
	allocated := func(j *Job, mode program.Mode) (total int) {
		p, err := program.CompileFor(j.Program.Schedule, j.Rank(), mode)
		require.NoError(t, err)
		e := &executor{capacity: capacity}
		e.slots.Alloc = func(bytes int) (staging.Block, error) {
			total += bytes
			return staging.Block{Region: &registered{staging.Unregistered{M: mem.Bytes(block[:bytes])}}}, nil
		}
		channels := map[int]*channel{}
		for _, peer := range p.Peers {
			channels[peer] = &channel{}
		}
		l := loop{
			cfg: &Config{SubChunk: DefaultSubChunk, Depth: 4}, connections: &connections{out: channels, in: channels},
			windowCache: map[*program.Flow]*windows{},
		}
		j.Prepare(0)
		require.NoError(t, l.prepare(j, p, e))
		return total
	}
	for _, size := range [][2]int{{32, 8}, {128, 64}, {129, 8}, {1024, 8}} {
		ranks, local := size[0], size[1]
		shape := schedule.Shape{Ranks: ranks, Hosts: make([][]int, (ranks+local-1)/local)}
		for rank := range ranks {
			shape.Hosts[rank/local] = append(shape.Hosts[rank/local], rank)
		}
		for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce, schedule.Scan} {
			for _, name := range schedule.Names(c) {
				if (name == "flat" || name == "pairwise") && ranks > program.MaxMeshRanks {
					continue
				}
				s, err := schedule.Lookup(c, name, shape)
				require.NoError(t, err)
				for _, rank := range []int{0, ranks - 1} {
					p, err := program.Compile(s, rank)
					require.NoError(t, err)
					if p.UsesSharedMemory() {
						continue
					}
					wire := &job.Wire{From: reduce.BF16, To: reduce.Float32, Job: &Job{Program: p}}
					half := allocated(&Job{Program: p, Layout: s.Layout(2, 1<<30), Wire: wire}, program.Widened)
					structs := allocated(&Job{Program: p, Layout: s.Layout(16<<10, 1<<20)}, program.Plain)
					assert.LessOrEqual(t, max(half, structs), capacity, "%v %s, rank %d of %d", c, name, rank, ranks)
				}
			}
		}
	}
}
