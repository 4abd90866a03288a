package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A group with GPUs uses coarse sub-chunks (see docs/adr/gpus.md). Those of other groups fit in a CPU
// cache, but a GPU processes such a piece in less time than the driver needs to launch the work. Both
// ends of a message must agree on its size, and the ranks do not know what kind of memory the others
// pass to a call. Config.Coarse therefore applies to all ranks and all calls of the group.

const (
	// defaultCoarseSubChunk is the default maximum sub-chunk size in bytes with [Config.Coarse].
	defaultCoarseSubChunk = mempool.MaxBuffer

	// coarseScale is the factor by which the limits on scratch memory grow with Config.Coarse.
	coarseScale = 4

	// minCoarseSubChunk is the smallest size in bytes into which a chunk is split only to overlap the
	// stages. Its transfer over PCIe takes about as long as the driver calls for it.
	minCoarseSubChunk = 512 << 10
	// minCoarseSubChunks is the number of sub-chunks, over all chunks, that keeps the five stages busy.
	minCoarseSubChunks = 8

	// HostReduction keeps a whole window of the buffer in pinned memory. maxStagedWindow leaves room for
	// several of them, unless that would take sub-chunks of less than minStagedSubChunk bytes.
	maxStagedWindow   = maxStagingBytes
	minStagedSubChunk = 1 << 20

	// maxCoarseOutbox replaces maxOutbox. It allows sub-chunks of 2 MiB among eight local ranks.
	maxCoarseOutbox = 64 << 20
)

// coarseSubChunkSize is like subChunkSize for a group with GPUs. It divides the longest chunk evenly into
// as few sub-chunks as the limits allow, provided that there are enough to form a pipeline and to use
// all ports of a rank.
func coarseSubChunkSize(sched *schedule.Schedule, layout *schedule.Layout, converts bool, maxSize, ports int) int {
	size := min(maxSize, coarseLimit(sched, layout, converts))

	if !layout.IsAllToAllV() {
		// Data that passes through all ranks, as in a chain, needs a sub-chunk for each to work on.
		wanted := ceilDiv(max(sched.Ranks, minCoarseSubChunks), sched.Chunks)
		longest := max(layout.MaxChunkLen(), 1)
		forOverlap := min(wanted, longest/minCoarseSubChunk)

		count := max(ceilDiv(longest, size), forOverlap)
		if even := ceilDiv(count, ports) * ports; longest/even >= minSubChunk { // gives each port an equal share
			count = even
		}
		elements := ceilDiv(longest, layout.Elem)
		size = min(size, alignUp(ceilDiv(elements, count)*layout.Elem, pageSize))
	}
	return wholeElements(layout, size)
}

// coarseLimit is like subChunkLimit for a group with GPUs.
func coarseLimit(sched *schedule.Schedule, layout *schedule.Layout, converts bool) int {
	collective := layout.Collective
	limit := defaultCoarseSubChunk

	if collective.Reduces() || sched.FollowsSites() {
		// At these sizes, the scratch buffers that receive operands matter even if the result holds the partial sums.
		scratch := mostScratchOf(sched, converts)
		scratch.Peers = sched.Scratch().Peers
		limit = min(limit, coarseScale*maxWindowScratch/scratchBufsPerWindow(scratch))
	}
	if collective.Rooted() && collective.HasBlocks() {
		limit = min(limit, coarseScale*maxForwardedSubChunk(layout.Ranks))
	}

	if sched.Mixed() {
		limit = min(limit, maxOutboxCell(sched, maxCoarseOutbox))
	}

	// A hierarchical flow takes HostReduction only on request or where a GPU cannot reduce, and a job that
	// converts never stages single sub-chunks. Neither does the protocol PeerAccess.
	rarelyStaged := converts || (sched.Mixed() && (sched.Hierarchical() || len(sched.Hosts) == 1))
	if !rarelyStaged {
		limit = min(limit, stagedLimit(sched, layout))
	}
	return floorPowerOfTwo(limit)
}

// stagedLimit returns the largest sub-chunk size in bytes that suits HostReduction.
func stagedLimit(sched *schedule.Schedule, layout *schedule.Layout) int {
	chunks := sched.Chunks
	if layout.Collective.HasPairBlocks() { // a rank holds only those that it sends or receives
		chunks = sched.Ranks
	}

	floor := minStagedSubChunk
	switch {
	case layout.IsAllToAllV(): // one long block makes the scratch buffers of all peers as large as a sub-chunk
		floor = DefaultSubChunk
	case chunks*layout.MaxChunkLen() <= maxStagedWindow:
		return defaultCoarseSubChunk
	}
	return max(maxStagedWindow/(subChunksPerWindow*chunks), floor)
}
