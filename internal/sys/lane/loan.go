package lane

import "sync/atomic"

// Instead of copying a long message into blocks, a writer may lend it: the reader copies it from the writer's
// own buffer. That saves a copy, but the writer must wait for the reader. These constants are the lengths in
// bytes from which lending pays. Those named Chunk apply to collectives, and those named Message to sends.
const (
	// MinMappedChunk and MinMappedMessage apply to memory that the reader can map.
	MinMappedChunk   = 16<<10 + 1
	MinMappedMessage = 32<<10 + 1

	// MinCMA applies to other memory, which the reader must read with cross-memory attach (CMA). The kernel then
	// pins the pages for every reader. Unless they are huge pages, that takes longer than a second copy.
	MinCMA = 128 << 10
	// MinNearChunk and MinNearMessage replace MinCMA if the reader shares a cache with the writer, which makes the
	// second copy cheap. Even from these lengths, lending pays only if the writer has copying of its own to do
	// meanwhile.
	MinNearChunk   = 256 << 10
	MinNearMessage = 2 << 20
	// MinReplicated replaces MinCMA if there are several readers, because they can all read the same staged
	// copy.
	MinReplicated = 1 << 20
)

// StillLent reports whether the data that the caller has just read from a lent buffer is valid. lentAt is the
// value that *epoch had when the loan was made. A lender that takes its buffer back early changes *epoch first,
// so an unchanged value shows that the buffer was still lent during the whole read.
func StillLent(epoch *uint64, lentAt uint64) bool {
	finishLoads()
	return atomic.LoadUint64(epoch) == lentAt
}

// An Address locates memory of a rank. If Segment is 0, Offset is a virtual address for cross-memory attach.
type Address struct {
	Segment uint64 // names a shared allocation of the rank
	Offset  uint64 // in bytes from the start of the segment
}

// A Loan describes a whole message in the sender's buffer. It lies in a slot, so it must fit in the smallest one.
type Loan struct {
	// Address locates the message.
	Address Address
	// Factor is the number by which the borrower multiplies the data.
	Factor float64
	// Reply, if not zero, locates memory of the same length in the lender's result. The borrower then writes its
	// answer there instead of sending it. In a loan whose copying is shared, the borrower sets Reply to its own buffer
	// if the lender can map that.
	Reply Address

	// The remaining fields are for a loan that is answered in its slot.
	Length uint32 // of the message, in bytes
	State  uint32 // accessed atomically; the users of the lane define its values
	// Epoch is the argument for [StillLent].
	Epoch uint64

	Share Share
}
