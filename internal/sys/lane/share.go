package lane

import (
	"log/slog"
	"math"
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
// A Share lies in the slot of its loan. The borrower uses it through a [Borrower], and the lender calls [Lane.Help].
type Share struct {
	claims uint64 // holds a value of type claims; 0 until the borrower has opened the Share
	// Finished counts the lender's claims that it has written or given back. The borrower may wait for this word.
	Finished uint64
	// The borrower's addresses of its buffer, and of the progress of the lender's permit.
	buffer, progress uint64
	// Offered is set by a lender that will call Help.
	Offered bool
}

// claims holds three numbers of 16 bits: front and back in parts, and the number of claims that the lender has made.
type claims uint64

const (
	oneFront claims = 1 << (16 * iota)
	oneBack
	oneLent
	// opened marks a Share with a buffer. The lender makes no more claims once it has given a part back, which sets
	// hasFailed, or once the borrower has set closed.
	opened
	hasFailed = 2 * opened
	closed    = 4 * opened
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

	// The limits of a part in bytes. Each part costs the lender a system call, and Close may have to wait for one.
	minPart = 32 << 10
	maxPart = 1 << 20
)

// partSize returns the size in bytes of the parts of a message. They are equal and even in number, so that both ranks
// finish together.
func partSize(length int) int {
	parts := 2 * (length/(2*maxPart) + 1)
	return max((length/parts+pageSize)&^(pageSize-1), minPart)
}

// part returns the byte range of part i of a message.
func part(i, length int) (start, end int) {
	size := partSize(length)
	start = min(i*size, length)
	return start, min(start+size, length)
}

// Help copies one part of data, the message that l has lent with s, to the borrower. mapped is the borrower's buffer, or
// nil if Help has to write to process pid with cross-memory attach. Help reports whether it has made a claim. If so, the
// caller must wake a borrower that waits for s.Finished.
func (l *Lane) Help(s *Share, data, mapped []byte, pid int) (claimed bool) {
	var c claims
	for !claimed {
		c = claims(atomic.LoadUint64(&s.claims))
		if c&opened == 0 || c&(hasFailed|closed) != 0 || c.front() >= c.back() {
			return false
		}
		claimed = atomic.CompareAndSwapUint64(&s.claims, uint64(c), uint64(c-oneBack+oneLent))
	}

	start, end := part(c.back()-1, len(data))
	if mapped != nil {
		Copy(mapped[start:end], data[start:end])
	} else if !l.own.permit.write(data[start:end], pid, s.buffer+uint64(start), s.progress) {
		atomic.AddUint64(&s.claims, uint64(oneBack+hasFailed)) // the borrower copies the part, and reports any fault
	}
	atomic.AddUint64(&s.Finished, 1)
	return true
}

// A Borrower is the borrower's end of one Share at a time.
type Borrower struct {
	share  *Share // nil unless the Borrower is open
	permit *permit
	length int
	pid    int // of the lender

	logger   *slog.Logger
	patience time.Duration
}

// Open lets the lender of s, which is process pid at the other end of l, write to dst, the buffer for the whole message.
// dst must be in a shared allocation, or be accepted by [CanExpose]. The caller must keep dst until Done has returned true
// or Close has returned.
func (b *Borrower) Open(l *Lane, s *Share, dst []byte, pid int) {
	b.share = s
	b.permit = &l.peer.permit
	b.length = len(dst)
	b.pid = pid

	size := partSize(len(dst))
	parts := (len(dst) + size - 1) / size
	s.buffer = uint64(addressOf(dst))
	s.progress = b.permit.progressAddress()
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

	b.share = nil
	return true
}

// Close ends the sharing early, if b is open. When it returns, the lender can no longer write with cross-memory attach.
// A lender with a mapping may still write the part that it has claimed; see [Loan].
//
// Close waits only while the kernel is copying a part, and not for a lender that is stopped or frozen. The wait has no
// limit, because the kernel would otherwise write to memory that the program has reused.
func (b *Borrower) Close() {
	if b.share == nil {
		return
	}
	atomic.OrUint64(&b.share.claims, uint64(closed))
	b.share = nil
	b.permit.cancel()

	isReleased := func() bool { return !b.permit.isInUse(b.pid) }
	if !awaitRelease(isReleased, b.patience) {
		b.logger.Warn("a failed call cannot return while the kernel copies a peer's data to its buffer; kill the peer to end the wait",
			"peer_pid", b.pid)
		awaitRelease(isReleased, math.MaxInt64)
	}
}

// awaitRelease reports whether isReleased returns true within the timeout.
func awaitRelease(isReleased func() bool, timeout time.Duration) bool {
	const shortestPause, longestPause = 50 * time.Microsecond, 10 * time.Millisecond

	start := time.Now()
	for pause := shortestPause; !isReleased(); pause = min(2*pause, longestPause) {
		if time.Since(start) >= timeout {
			return false
		}
		time.Sleep(pause)
	}
	return true
}
