package lane

import "github.com/ringo-ccl/ringo/internal/sys/prefetch"

// sectors is the number of parts in which a Ring is reclaimed.
const sectors = 16

// A Ring is a ring buffer for fragments, which are messages or parts of messages that do not fit in an entry.
// It belongs to one writer, which may publish the same fragment on several of its queues. It is not safe for
// concurrent use.
//
// Fragments take whole cache lines and do not wrap around. The ring does not track them one by one. Instead, it
// is divided into 16 sectors, and records for each sector and queue the last message whose fragment starts
// there. The sector is free once the readers have consumed those messages:
//
//	|  in use   |  in use   |    free   |  in use, or not known to be free  |
//	                      ^             ^
//	                     head          free
//
// A fragment may take up to a quarter of the ring. Reserve is guaranteed to succeed if the oldest unconsumed
// fragment, all later ones and the new one together take at most half of the ring.
type Ring struct {
	bytes      []byte
	queues     []*Writer
	sectorSize int
	head       int      // offset of the next fragment
	free       int      // end of the sectors that have been reclaimed in this pass
	latest     []uint64 // by sector and then by queue: the number of the last message that starts there
	blocker    int      // index in latest of the message for which Reserve last failed

	clock          *clock     // nil if distances are unknown
	distances      []distance // by queue
	oversubscribed bool
	nonTemporal    bool // Fill uses non-temporal stores for a far reader

	compact   bool
	untilSkip int // bytes; see skipInterval
}

// NewRing returns a ring in b for the given queues. b is aligned to CacheLine, and its length is a
// multiple of 4096.
func NewRing(b []byte, queues []*Writer) *Ring {
	return &Ring{
		bytes:      b,
		queues:     queues,
		sectorSize: len(b) / sectors,
		free:       len(b),
		latest:     make([]uint64, sectors*len(queues)),
		clock:      cpuClock,
		distances:  make([]distance, len(queues)),

		nonTemporal: gainsFromNonTemporal,
	}
}

// Size returns the size of the ring in bytes.
func (r *Ring) Size() int { return len(r.bytes) }

// SetOversubscribed tells the ring whether the host has more busy processes than CPUs. The default is false.
// Fill then uses only cached stores, because a reader may run next on any CPU, including this one.
func (r *Ring) SetOversubscribed(oversubscribed bool) { r.oversubscribed = oversubscribed }

// SetCompact selects whether the ring is compact. The default is false. In a compact ring, Reserve skips ahead
// to the start of the other half whenever that half is free. If the readers keep up, only the beginning of each
// half is then used, so the ring takes less room in the CPU cache. In exchange, a burst of fragments may find
// little more than half of the ring available.
func (r *Ring) SetCompact(compact bool) { r.compact = compact }

// IsCompact returns the latest argument of SetCompact. A ring that is not compact uses its bytes strictly in
// order. Even a consumed fragment is then not overwritten as long as it and all later fragments together take
// at most three quarters of the ring.
func (r *Ring) IsCompact() bool { return r.compact }

// Reserve returns the offset of a new fragment of n bytes. If there is no room, it returns false; see Blocker.
func (r *Ring) Reserve(n int) (offset int, ok bool) {
	n = WholeLines(max(n, 1)) // even an empty fragment needs an offset in a reclaimed sector
	if r.compact {
		r.untilSkip -= n
		if r.untilSkip < 0 {
			r.untilSkip = skipInterval
			r.skipToOtherHalf()
		}
	}
	if r.head+n > r.free && !r.reclaim(n) {
		return 0, false
	}

	offset = r.head
	r.head += n
	return offset, true
}

// skipInterval is the number of bytes between two attempts to skip to the other half of a compact ring.
const skipInterval = 16 << 10

// skipToOtherHalf moves the head to the start of the half that it is not in, if all of that half is free. It then has
// as much room ahead as Reserve guarantees.
func (r *Ring) skipToOtherHalf() {
	half := len(r.bytes) / 2
	start := 0
	if r.head <= half {
		start = half
	}

	// A fragment that starts up to a quarter of the ring earlier may reach into that half.
	first := max(start-half/2, 0) / r.sectorSize
	for sector := first; sector < (start+half)/r.sectorSize; sector++ {
		if !r.isFree(sector) {
			return
		}
	}
	r.head = start
	r.free = start + half
}

// reclaim tries to free n bytes at the head.
func (r *Ring) reclaim(n int) bool {
	if r.head+n > len(r.bytes) {
		r.head = 0
		r.free = 0
	}

	// Each pass through the ring reclaims the sectors in order, and stops at the first that is in use. A fragment
	// that spans several sectors is recorded only in the first, but that protects the others too.
	for r.head+n > r.free {
		if !r.isFree(r.free / r.sectorSize) {
			return false
		}
		r.free += r.sectorSize
	}
	return true
}

// isFree reports whether all fragments that start in the sector have been consumed. If not, it sets r.blocker.
func (r *Ring) isFree(sector int) bool {
	first := sector * len(r.queues)
	for i, w := range r.queues {
		if !w.Consumed(r.latest[first+i]) {
			r.blocker = first + i
			return false
		}
	}
	return true
}

// Blocker explains the latest failure of Reserve. Reserve can get further once the reader of the queue with the
// returned index has consumed count messages in total.
func (r *Ring) Blocker() (queue int, count uint64) {
	return r.blocker % len(r.queues), r.latest[r.blocker]
}

// Hold keeps the fragment at offset until the reader of the queue with the given index has consumed the
// message that is published next on that queue.
func (r *Ring) Hold(offset, queue int) {
	r.latest[offset/r.sectorSize*len(r.queues)+queue] = r.queues[queue].published + 1
}

// Fill copies src to the fragment at offset, which the latest Reserve has returned. queue is the index of a
// queue on which it will be published. On some CPUs, the distance of that queue's reader decides between
// cached and non-temporal stores; see distance.go.
func (r *Ring) Fill(offset int, src []byte, queue int) {
	dst := r.bytes[offset:][:len(src)]
	isFar := len(src) >= minNonTemporal && r.IsFar(queue, len(src)) // also keeps the estimate current for other callers
	if isFar && r.nonTemporal {
		whole := len(src) &^ (CacheLine - 1)
		copy(dst[whole:], src[whole:])
		copyLines(dst, src[:whole])
		return
	}

	Copy(dst, src)

	// The reader's CPU still has the cache lines of the next fragment from the previous pass. Take them back now,
	// so that the next short message need not wait for that.
	if len(src) <= maxPrefetched {
		prefetch.Write(r.bytes[r.head:min(r.head+len(src), r.free)])
	}
}

// BypassesCache reports whether Fill currently uses non-temporal stores for the queue with the given index.
func (r *Ring) BypassesCache(queue int) bool { return r.nonTemporal && r.IsFar(queue, 0) }

// IsFar reports whether the reader of the queue with the given index shares no cache with this CPU. It returns
// false if that is unknown. n is the number of bytes that the caller is about to send. IsFar adds them up, and
// measures again after every sampleInterval bytes.
func (r *Ring) IsFar(queue, n int) bool {
	if r.clock == nil || r.oversubscribed {
		return false
	}

	d := &r.distances[queue]
	w := r.queues[queue]
	d.update(r.clock, w.consumed, &w.acknowledged, n)
	return d.isFar()
}
