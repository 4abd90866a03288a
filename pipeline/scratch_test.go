package pipeline

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestScratchSuffices checks that the default pool is large enough for ranks that forward many
// blocks, and that small blocks use little of it.
func TestScratchSuffices(t *testing.T) {
	const smallUse = 4 << 20
	for _, test := range []struct {
		collective  schedule.Collective
		algorithm   string
		ranks, rank int // in a binomial tree, rank ranks/2 forwards half of all blocks
		bytes       int // per block, if the collective has blocks
		subChunk    int // 0 for the default
		maxMapped   int
	}{
		{collective: schedule.Gather, algorithm: "binomial", ranks: 64, rank: 32, bytes: 2 << 20, maxMapped: poolLimit},
		{collective: schedule.Gather, algorithm: "binomial", ranks: 128, rank: 64, bytes: 2 << 20, maxMapped: poolLimit},
		{collective: schedule.Gather, algorithm: "binomial", ranks: 256, rank: 128, bytes: 4, maxMapped: smallUse},
		{collective: schedule.Scatter, algorithm: "binomial", ranks: 512, rank: 256, bytes: 4, maxMapped: smallUse},
		{collective: schedule.AllReduce, algorithm: "pairwise", ranks: 10, rank: 1, bytes: 400 << 20, subChunk: 2200 << 10,
			maxMapped: poolLimit},
	} {
		t.Run(fmt.Sprintf("%v/%s/P=%d", test.collective, test.algorithm, test.ranks), func(t *testing.T) {
			sched, err := schedule.Lookup(test.collective, test.algorithm, schedule.Shape{Ranks: test.ranks})
			require.NoError(t, err)
			p, err := program.Compile(sched, test.rank)
			require.NoError(t, err)
			cfg, err := Config{SubChunk: test.subChunk}.Validate(poolLimit)
			require.NoError(t, err)

			// Set up only what allocScratch reads.
			exec, _, pool := newTestExecutor(t)
			layout := sched.Layout(float32Size, test.bytes/float32Size)
			l := &loop{}
			l.flowState = flowState{
				cfg:        &cfg,
				job:        &job.Job{},
				program:    p,
				flow:       p.Flow,
				executor:   exec,
				partition:  newPartition(&layout, subChunkSize(&layout, cfg.SubChunk)),
				recvs:      slices.Repeat([]*channel{{}}, len(p.Flow.In)),
				heldChunks: p.Flow.PeakScratchBufs,
				depth:      cfg.Depth,
			}
			l.maxWindows = min(windowsInFlight, l.partition.windows)

			assert.NoError(t, l.allocScratch())
			assert.LessOrEqual(t, pool.Stats().Mapped, test.maxMapped)
		})
	}
}

// TestScratchBufsFitInPool allocates the scratch buffers for huge reductions in large groups, with
// conversion and with the largest elements.
func TestScratchBufsFitInPool(t *testing.T) {
	testenv.Long(t)
	memory := mem.Bytes(make([]byte, mempool.MaxBuffer)) // stands in for every block
	for _, size := range []struct{ ranks, perHost int }{{32, 8}, {128, 64}, {129, 8}, {256, 8}, {1024, 8}} {
		for _, sched := range reductionSchedules(t, size.ranks, size.perHost) {
			for _, coarse := range []bool{false, true} {
				cfg := Config{Depth: 4, Coarse: coarse}
				cfg.applyDefaults()
				checkScratchBufsFit(t, &cfg, sched, 0, memory)
				checkScratchBufsFit(t, &cfg, sched, size.ranks-1, memory)
			}
		}
	}
}

// reductionSchedules returns all schedules for reductions among ranks, with perHost of them on each host.
func reductionSchedules(t *testing.T, ranks, perHost int) []*schedule.Schedule {
	shape := schedule.Shape{Ranks: ranks, Hosts: make([][]int, ceilDiv(ranks, perHost))}
	for rank := range ranks {
		host := rank / perHost
		shape.Hosts[host] = append(shape.Hosts[host], rank)
		shape.Sites = append(shape.Sites, fmt.Sprint(host%2))
	}

	var all []*schedule.Schedule
	for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce, schedule.Scan} {
		for _, name := range schedule.Names(c) {
			needsMesh := name == "flat" || name == "pairwise"
			if needsMesh && ranks > program.MaxMeshRanks {
				continue
			}
			// The last host may have one rank, which then owns all shards.
			owners := len(shape.Hosts) * perHost / len(shape.Hosts[len(shape.Hosts)-1])
			if (name == "hierarchical-flat" || name == "hierarchical-pairwise") && owners > program.MaxMeshRanks {
				continue
			}
			if name == "recursive-halving" { // the tuner allows it only for small calls
				continue
			}
			sched, err := schedule.Lookup(c, name, shape)
			require.NoError(t, err)
			all = append(all, sched)
		}
	}
	return all
}

// checkScratchBufsFit checks rank's scratch buffers for 2 GiB of bfloat16 and for 16 GiB of 16 KiB
// elements, per block if the collective has blocks.
func checkScratchBufsFit(t *testing.T, cfg *Config, sched *schedule.Schedule, rank int, memory mem.Memory) {
	p, err := program.Compile(sched, rank)
	require.NoError(t, err)
	if p.Flow == nil {
		return
	}

	wire := &job.Wire{From: reduce.BF16, To: reduce.Float32, Job: &job.Job{Program: p}}
	halves := &job.Job{Program: p, Layout: sched.Layout(2, 1<<30), Wire: wire}
	structs := &job.Job{Program: p, Layout: sched.Layout(16<<10, 1<<20)}
	forHalves := scratchBytes(t, cfg, halves, memory)
	forStructs := scratchBytes(t, cfg, structs, memory)

	assert.LessOrEqual(t, max(forHalves, forStructs), scratchCapacity(cfg.PoolLimit(poolLimit)),
		"%v %s, rank %d of %d, coarse %v", sched.Collective, sched.Name, rank, sched.Ranks, cfg.Coarse)
}

// scratchBytes returns the number of bytes that a loop allocates for the scratch buffers of j. It gets a
// prefix of memory for every block.
func scratchBytes(t *testing.T, cfg *Config, j *job.Job, memory mem.Memory) (total int) {
	exec := &executor{capacity: scratchCapacity(cfg.PoolLimit(poolLimit))}
	exec.scratchBufs.Alloc = func(bytes int) (staging.Block, error) {
		total += bytes
		return staging.Block{Region: &fakeRegion{memory.Slice(0, bytes)}}, nil
	}

	peers := map[int]*peer{}
	for _, rank := range j.Program.Peers {
		peers[rank] = &peer{}
	}
	l := loop{shared: &shared{connections: &connections{peers: peers}, variants: map[variantKey]*program.Program{}}}

	j.Prepare()
	require.NoError(t, l.prepare(j, exec, cfg))
	require.NoError(t, l.allocScratch())
	return total
}
