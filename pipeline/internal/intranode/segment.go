package intranode

import (
	"github.com/ringo-ccl/ringo/internal/engine/ipc"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
)

// The layout of a control segment, by byte offset. Words that change at different rates lie in different pairs
// of cache lines. An array by local rank has room for program.MaxLocalRanks.
const (
	progressOffset  = 0   // twice the number of the latest operation; see Node.announce for odd values
	announcedOffset = 128 // the latest operation that the rank has announced for device memory
	epochOffset     = 256 // of the rank's lane.Party; 0 until it has revoked its peers' access
	probeOffset     = 384 // address of the rank's Probe
	probedOffset    = 392 // 1 once that address is valid
	borrowingOffset = 512 // 1 while the rank may access the buffers of a peer

	returnedOffset = 2048 // loans returned, by local rank

	historyOffset = 3072
	historySize   = historyLength * (wordSize + job.FingerprintSize)

	// The bits of two ipc.Tables, for collectives and for messages.
	exportsOffset = historyOffset + historySize

	// The ends of the lanes, by lane and local rank, are followed by the blocks of the pool and the records of flows.
	endsOffset = (exportsOffset + 2*ipc.BitsSize + pageSize - 1) &^ (pageSize - 1)
)

const (
	pageSize = 4096
	wordSize = 8
)

// SegmentSize returns the size in bytes of the control segment of each of so many local ranks.
func SegmentSize(ranks int) int { return recordOffset(ranks, job.MaxInFlight) }

// The layout of a flow's record, by byte offset. The header is followed by the counters of the routes: messages
// sent, and then messages read, each by local rank and kind of route.
const (
	begunOffset    = 0  // the number of the operation, once the header is valid
	releasedOffset = 8  // the same, once the peers may end it
	digestOffset   = 16 // of the operation
	outboxOffset   = 24 // an extension.Address
	headerOffset   = 40
)

// recordOffset returns the offset of the record for the operations whose number modulo job.MaxInFlight is i.
func recordOffset(ranks, i int) int {
	size := readOffset(ranks) + countersSize(ranks)
	return poolOffset(ranks) + geometry(ranks).PoolSize() + i*size
}

func sentOffset(ranks int) int   { return lane.WholeLines(headerOffset + maxHeaderSize(ranks)) }
func readOffset(ranks int) int   { return sentOffset(ranks) + countersSize(ranks) }
func countersSize(ranks int) int { return lane.WholeLines(counterOffset(0, ranks, 0)) }

// endOffset returns the offset of the end of lane k to local rank i.
func endOffset(ranks, i, k int) int { return endsOffset + (k*ranks+i)*geometry(ranks).EndSize() }

func poolOffset(ranks int) int {
	return (endOffset(ranks, 0, program.Lanes) + pageSize - 1) &^ (pageSize - 1)
}

// blocksPerRank is the least number of blocks of each size that a pool has for each local rank. In each pass of a long
// call, a rank stages at most one piece for each rank. It can be two passes ahead of the slowest rank, and reads a piece
// up to one pass after that has been staged, so the blocks must hold four passes.
const blocksPerRank = 4

// geometry returns the sizes of the lanes and pools of so many local ranks.
func geometry(ranks int) lane.Geometry {
	const (
		// A large block and the other operands of its reduction fit in the L2 cache. More than two ranks may have to
		// share CPUs, and then switch less often with larger blocks.
		pairBlock  = 32 << 10
		largeBlock = 64 << 10
		// maxLarge limits the bytes in the large blocks of a pool.
		maxLarge = 4 << 20
	)

	g := lane.Geometry{
		SlotSize:    lane.SlotSizeFor(ranks),
		SmallBlocks: max(blocksPerRank*ranks, 2*job.MaxInFlight),
		LargeBlocks: max(blocksPerRank*ranks, 16),
		LargeBlock:  largeBlock,
	}
	if ranks <= 2 {
		g.LargeBlock = pairBlock
	}
	for g.LargeBlocks*g.LargeBlock > maxLarge {
		g.LargeBlock /= 2
	}

	// A large group has enough large blocks for its short pieces too. Small ones would exceed the bound on memory.
	if g.LargeBlocks > 2*job.MaxInFlight {
		g.SmallBlocks = 0
	}
	return g
}

// A segment is a rank's control segment. It is page-aligned.
type segment []byte

// counterOffset returns the offset of the word for lane k of local rank i, in an array that starts at base.
func counterOffset(base, i, k int) int { return base + wordSize*(program.Lanes*i+k) }

// A history holds a rank's latest operations, by number modulo historyLength.
type history struct {
	digests      [historyLength]uint64
	fingerprints [historyLength][job.FingerprintSize]byte
}

func (h *history) digest(operation uint64) *uint64 { return &h.digests[operation%historyLength] }

func (h *history) fingerprint(operation uint64) *[job.FingerprintSize]byte {
	return &h.fingerprints[operation%historyLength]
}
