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
	revokedOffset   = 256 // 1 once the rank has revoked its peers' access
	probeOffset     = 384 // address of the rank's Probe
	probedOffset    = 392 // 1 once that address is valid
	borrowingOffset = 512 // 1 while the rank may access the buffers of a peer

	consumedOffset = 1024 // messages consumed, by local rank and queue
	returnedOffset = 2048 // loans returned, by local rank

	historyOffset = 3072
	historySize   = historyLength * (wordSize + job.FingerprintSize)

	// The bits of two ipc.Tables, for collectives and for messages.
	exportsOffset = historyOffset + historySize

	// The entries of the outgoing queues, by queue and local rank, are followed by the ring and the records
	// of flows.
	entriesOffset = (exportsOffset + 2*ipc.BitsSize + pageSize - 1) &^ (pageSize - 1)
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
	return ringOffset(ranks) + ringSize(ranks) + i*size
}

func sentOffset(ranks int) int   { return lane.WholeLines(headerOffset + maxHeaderSize(ranks)) }
func readOffset(ranks int) int   { return sentOffset(ranks) + countersSize(ranks) }
func countersSize(ranks int) int { return lane.WholeLines(counterOffset(0, ranks, 0)) }

func ringOffset(ranks int) int { return entriesOffset + program.Queues*ranks*lane.Size }

// ringSize returns the size in bytes of each rank's ring. A rank with more peers has more fragments in flight,
// and needs a larger ring. But the rings of all ranks should fit in the last-level cache together: with twice
// this size, a long AllReduce on 8 ranks takes about 1.6 times as long.
func ringSize(ranks int) int {
	const (
		perRank = 128 << 10
		limit   = 4 << 20
	)
	return min(max(ranks, 2)*perRank, limit)
}

// A segment is a rank's control segment. It is page-aligned.
type segment []byte

// counterOffset returns the offset of the word for queue k of local rank i, in an array that starts at base.
func counterOffset(base, i, k int) int { return base + wordSize*(program.Queues*i+k) }

// A history holds a rank's latest operations, by number modulo historyLength.
type history struct {
	digests      [historyLength]uint64
	fingerprints [historyLength][job.FingerprintSize]byte
}

func (h *history) digest(operation uint64) *uint64 { return &h.digests[operation%historyLength] }

func (h *history) fingerprint(operation uint64) *[job.FingerprintSize]byte {
	return &h.fingerprints[operation%historyLength]
}
