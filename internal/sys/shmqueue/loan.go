package shmqueue

import "sync/atomic"

// Instead of staging a long message, a writer may lend it: the reader copies from the writer's own buffer. That saves
// a copy, but the writer must wait for the reader. These are the lengths in bytes from which it pays;
// see docs/adr/shared-memory.md.
const (
	// MinMappedChunk and MinMappedMessage apply to memory that the reader can map, in a collective and in a send.
	MinMappedChunk   = 8<<10 + 1
	MinMappedMessage = 32<<10 + 1

	// MinCMA applies to other memory, which takes cross-memory attach. The kernel then pins the pages for every
	// reader. Unless they are huge, that takes longer than a second copy.
	MinCMA = 128 << 10
	// MinNearChunk and MinNearMessage replace it if the reader shares a cache with the writer, which makes the
	// second copy cheap. Even then, the writer must have copying of its own to do.
	MinNearChunk   = 256 << 10
	MinNearMessage = 2 << 20
	// MinReplicated replaces it if there are several readers, which can share one staged copy.
	MinReplicated = 1 << 20
)

// StillLent reports whether what the caller has read from a lent buffer is valid. The lender changes *epoch, which
// was lentAt when it made the loan, before it takes the buffer back early.
func StillLent(epoch *uint64, lentAt uint64) bool {
	finishLoads()
	return atomic.LoadUint64(epoch) == lentAt
}
