package lane

import (
	"sync/atomic"
	"time"
)

// A Share lets a lender that has nothing else to do copy some of its loan, so that two CPUs copy at once. The lender
// writes to the borrower's buffer with cross-memory attach, or through a mapping if the borrower provides one. The
// message is divided into parts, which the borrower claims from the front and the lender from the back, until they meet:
//
//	| copied by the borrower | unclaimed | copied by the lender |
//	                       front        back
//
// A lender that is late, slow or not permitted to write therefore just copies fewer parts.
//
// A Share lies in the slot of its loan. The borrower uses it through a [Borrower], and the lender calls Help.
type Share struct {
	claims uint64 // holds a value of type claims; 0 until the borrower has opened the Share
	// Finished counts the lender's claims that it has written or given back. The borrower may wait for this word.
	Finished uint64
	// guard and target form an array of two struct iovec in the borrower's address space. target is the part that the
	// lender has claimed last, or lies behind the last part. The kernel writes it only if it can first write guard.
	//
	// guard is the borrower's address of probe, until Borrower.Revoke makes it invalid. That address is random. If the
	// borrower dies while the lender is stopped, and its PID is reused, the write therefore fails in the new process.
	guard, target iovec
	thread        uint32 // the lender's thread while it may be writing, and otherwise 0
	// Offered is set by a lender that will call Help.
	Offered bool
	probe   [1]byte
}

type iovec struct{ base, len uint64 }

// claims holds three numbers of 16 bits: front and back in parts, and the number of claims that the lender has made.
type claims uint64

const (
	oneFront claims = 1 << (16 * iota)
	oneBack
	oneLent
	// opened marks a Share with a buffer. The lender makes no more claims once it has given a part back, which sets
	// hasFailed, or once the borrower has set revoked.
	opened
	hasFailed = 2 * opened
	revoked   = 4 * opened
)

func (c claims) front() int   { return int(uint16(c)) }
func (c claims) back() int    { return int(uint16(c / oneBack)) }
func (c claims) lent() uint64 { return uint64(uint16(c / oneLent)) }

const (
	// MinShared is the length in bytes from which sharing the copying pays if both ranks use cross-memory attach.
	MinShared = 256 << 10
	// MinSharedMapped applies if the ranks map each other's buffers.
	MinSharedMapped = 2 * minPart
	// MinSharedMixed applies if only the borrower maps the other's buffer. It then copies much faster than the lender.
	MinSharedMixed = 2 << 20
	// MaxShared is the limit at which the number of parts still fits in claims.
	MaxShared = 1 << 30

	// A message has about partsPerLoan parts, within these limits in bytes. Each part costs the lender a system call, and the
	// last one may keep the borrower waiting.
	partsPerLoan = 2
	minPart      = 32 << 10
	maxPart      = 256 << 10
)

// partSize returns the size in bytes of the parts of a message.
func partSize(length int) int {
	return min(max((length/partsPerLoan+pageSize)&^(pageSize-1), minPart), maxPart)
}

// part returns the byte range of part i of a message.
func part(i, length int) (start, end int) {
	size := partSize(length)
	start = min(i*size, length)
	return start, min(start+size, length)
}

// AwaitOpen polls up to so many times for the borrower to open s, and reports whether it has; see [PollsPerMicrosecond].
func (s *Share) AwaitOpen(polls int) bool { return poll(&s.claims, uint64(opened), nil, polls) }

// Help copies one part of data, the lent message, to the borrower. mapped is the borrower's buffer, or nil if Help has
// to write to process pid with cross-memory attach. Help reports whether it has made a claim. If so, the caller must
// wake a borrower that waits for s.Finished.
func (s *Share) Help(data, mapped []byte, pid int) (claimed bool) {
	var c claims
	for !claimed {
		c = claims(atomic.LoadUint64(&s.claims))
		if c&opened == 0 || c&(hasFailed|revoked) != 0 || c.front() >= c.back() {
			return false
		}
		claimed = atomic.CompareAndSwapUint64(&s.claims, uint64(c), uint64(c-oneBack+oneLent))
	}

	start, end := part(c.back()-1, len(data))
	s.target.base -= uint64(partSize(len(data))) // each claim is for the part before the previous one
	s.target.len = uint64(end - start)
	if mapped != nil {
		Copy(mapped[start:end], data[start:end])
	} else if !s.write(data[start:end], pid) {
		atomic.AddUint64(&s.claims, uint64(oneBack+hasFailed)) // the borrower copies the part, and reports any fault
	}
	atomic.AddUint64(&s.Finished, 1)
	return true
}

// A Borrower is the borrower's end of a Share. The zero value is not open.
type Borrower struct {
	share  *Share
	length int
	pid    int // of the lender
}

// Open lets the lender, which is process pid, write to dst, the buffer for the whole message. The caller must keep dst until
// Done has returned true or Revoke has returned.
func (b *Borrower) Open(s *Share, dst []byte, pid int) {
	*b = Borrower{share: s, length: len(dst), pid: pid}

	size := partSize(len(dst))
	parts := (len(dst) + size - 1) / size
	s.guard = iovec{base: uint64(addressOf(s.probe[:])), len: uint64(len(s.probe))}
	s.target.base = uint64(addressOf(dst)) + uint64(parts*size)
	atomic.StoreUint64(&s.claims, uint64(opened+claims(parts)*oneBack))
}

// IsOpen reports whether the lender may write to the buffer.
func (b *Borrower) IsOpen() bool { return b.share != nil }

// Claim returns the next byte range that the borrower has to copy, if there is one.
func (b *Borrower) Claim() (start, end int, ok bool) {
	for {
		c := claims(atomic.LoadUint64(&b.share.claims))
		if c.front() >= c.back() {
			return 0, 0, false
		}
		if atomic.CompareAndSwapUint64(&b.share.claims, uint64(c), uint64(c+oneFront)) {
			start, end = part(c.front(), b.length)
			return start, end, true
		}
	}
}

// Awaited returns the value that Share.Finished has to reach before Done can return true.
func (b *Borrower) Awaited() uint64 { return claims(atomic.LoadUint64(&b.share.claims)).lent() }

// Done reports whether all parts are claimed, and the lender has written those that it has claimed. If so, it closes b.
// Otherwise Claim may have another part, which the lender has given back.
func (b *Borrower) Done() bool {
	// The lender gives a part back before it counts the claim as finished, so load the two words in the opposite order.
	finished := atomic.LoadUint64(&b.share.Finished)
	c := claims(atomic.LoadUint64(&b.share.claims))
	if c.front() < c.back() || finished < c.lent() {
		return false
	}

	*b = Borrower{}
	return true
}

// Revoke ends the lender's access to the buffer, and closes b. It reports false if the lender may still be writing after
// the timeout, which happens only if the kernel holds it up in the middle of a part.
//
// A lender with a mapping may still write the part that it has claimed, so the borrower must also withdraw that memory.
//
// A lender can be stopped at any instruction, and resume much later, so it cannot check a flag itself. But the kernel reads
// the guard when the system call begins, and a signal does not stop a thread within that call. Revoke therefore makes the
// guard invalid, and waits until the lender's thread has left the call or is not running.
func (b *Borrower) Revoke(timeout time.Duration) (ok bool) {
	s, pid := b.share, b.pid
	if s == nil {
		return true
	}
	*b = Borrower{}

	atomic.OrUint64(&s.claims, uint64(revoked))
	atomic.StoreUint64(&s.guard.len, ^uint64(0))
	Fence()
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(100 * time.Microsecond) {
		thread := atomic.LoadUint32(&s.thread)
		if thread == 0 || !mayBeCopying(pid, int(thread)) {
			return true
		}
	}
	return false
}
