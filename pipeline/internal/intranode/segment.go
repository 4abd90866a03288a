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
	outboxOffset    = 640 // a transport.Address

	consumedOffset = 1024 // messages consumed, by local rank and lane
	sentOffset     = 2048 // messages sent on each Link, by local rank and lane
	readOffset     = 3072 // messages read on each Link
	returnedOffset = 4096 // loans returned, by local rank

	historyOffset = 5120
	historySize   = historyLength * (wordSize + job.FingerprintSize)

	// The bits of two ipc.Tables, for collectives and for messages.
	exportsOffset = historyOffset + historySize

	// The slots of the outgoing lanes, by lane and local rank, are followed by the ring.
	slotsOffset = (exportsOffset + 2*ipc.BitsSize + pageSize - 1) &^ (pageSize - 1)
)

const (
	pageSize = 4096
	wordSize = 8
)

// SegmentSize returns the size in bytes of the control segment of each of so many local ranks.
func SegmentSize(ranks int) int { return ringOffset(ranks) + ringSize(ranks) }

func ringOffset(ranks int) int { return slotsOffset + program.Lanes*ranks*lane.Size }

// ringSize returns the size of a ring in bytes. It grows with the fragments that a rank has in flight, but all rings
// should fit in the last-level cache. With twice the size, a long AllReduce on 8 ranks took 1.6 times as long.
func ringSize(ranks int) int {
	const (
		perRank = 128 << 10
		// On a large host, the grouped algorithms send several chunks to each peer.
		largeHost = 16
		limit     = 4 << 20
	)
	if ranks >= largeHost {
		return limit
	}
	return max(ranks, 2) * perRank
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
