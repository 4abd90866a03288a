package lane

import (
	"log/slog"
	"sync/atomic"
	"time"
)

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
	// minOutsideHeap applies in addition to memory outside Go's heap, because examining it takes some microseconds.
	minOutsideHeap = 512 << 10
)

// An Address locates memory of a rank. If Segment is 0, Offset is a virtual address for cross-memory attach.
type Address struct {
	Segment uint64 // names a shared allocation of the rank
	Offset  uint64 // in bytes from the start of the segment
}

// A Loan describes a whole message in the sender's buffer. It lies in a slot, so it must fit in the smallest one.
//
// Collectives and messages lend by the same rules. A peer can be stopped at any instruction and resume much later, so no
// rule relies on a peer to act after a failure:
//
//  1. A rank exposes only memory whose pages are at hand: a shared allocation, or what [CanExpose] accepts. A peer that took
//     the rank's page fault would wait in the kernel, where neither a timeout nor an abort can reach it.
//  2. A read counts only if the loan is still valid afterward. The lender has an epoch, which [Party.Revoke] increments
//     before the buffer goes back to its caller, and the borrower checks it with [StillLent].
//  3. A write with cross-memory attach needs a permit, which Party.Revoke cancels; see permit.
//  4. A write through a mapping needs Reply. The rank that has set Reply must, after Party.Revoke, either see the peer
//     finish or replace the pages. Only collectives use Reply.
type Loan struct {
	// Address locates the message.
	Address Address
	// Factor is the number by which the borrower multiplies the data.
	Factor float64
	// Reply, if not zero, locates memory of the same length in the lender's result. The borrower then writes its
	// answer there instead of sending it. In a loan whose copying is shared, the borrower sets Reply to its own buffer
	// if the lender can map that.
	Reply Address
	// Epoch is the result of [Party.Epoch] before the lender determined Address.
	Epoch uint64

	// Length and Answer are for a loan that the borrower returns in its slot.
	Length uint32 // of the message, in bytes
	Answer uint32 // accessed atomically; the users of the lane define its values

	Share Share
}

// CanExpose reports whether a peer may access b, which is not in a shared allocation, with cross-memory attach.
//
// That is so for Go's heap, which takes no system call to recognize. Other memory must be long, resident and private. A
// page of a mapped file is not enough even while it is resident, because the kernel can drop it at any time, and reading it
// again takes as long as its file system likes.
func CanExpose(b []byte) bool {
	if len(b) > 0 && isInHeap(b) {
		return true
	}
	return len(b) >= minOutsideHeap && isResidentAndPrivate(b)
}

// StillLent reports whether a loan is valid, and with it all that the caller has read from the buffer so far. epoch is
// the lender's, and lentAt is Loan.Epoch.
func StillLent(epoch *uint64, lentAt uint64) bool {
	finishLoads()
	return atomic.LoadUint64(epoch) == lentAt
}

// A Party is a rank's state as a lender and as a borrower, on one or more lanes. It is not safe for concurrent use.
type Party struct {
	// Borrower is open while a lender may write to a buffer of this rank.
	Borrower
	epoch *uint64
}

// NewParty returns a Party whose epoch is the given word, which its peers can read. The caller may increment the word
// too, to end the current loans for another reason. logger and patience are for a revocation that has to wait.
func NewParty(epoch *uint64, logger *slog.Logger, patience time.Duration) Party {
	return Party{epoch: epoch, Borrower: Borrower{logger: logger, patience: patience}}
}

// Epoch returns the value for Loan.Epoch.
func (p *Party) Epoch() uint64 { return atomic.LoadUint64(p.epoch) }

// Revoke ends all loans that p has made, and the permit that it has given. Afterward, no peer accepts data that it reads
// from the buffers of this rank, or writes to them with cross-memory attach.
func (p *Party) Revoke() {
	atomic.AddUint64(p.epoch, 1)
	Fence()
	p.Close()
}
