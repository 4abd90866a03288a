package pipeline

import (
	"math/bits"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// subChunksPerWindow is how many sub-chunks of each chunk form a window: enough that a rank sends one while it waits for the next, few enough
// that all of a window stays in the cache. A sub-chunk is called a unit here.
const subChunksPerWindow = 4

// minSubChunk is the smallest sub-chunk in bytes that a message is cut into to overlap its transfer with its reduction.
const minSubChunk = 128 << 10

// maxForwardedBytes is how many bytes of the blocks of all ranks a window has.
const maxForwardedBytes = 32 << 20

// partition divides the chunks of a message into sub-chunks and windows.
type partition struct {
	*schedule.Layout
	subChunkSize int // bytes, a multiple of the element's size
	slotSize     int // bytes that any sub-chunk fits into
	windows      int
	perWindow    int // how many a window has of the longest chunk
}

func newPartition(l *schedule.Layout, maxSub int) partition {
	u := partition{Layout: l, subChunkSize: subChunkSize(l, maxSub)}
	n := (l.MaxChunkLen() + u.subChunkSize - 1) / u.subChunkSize
	u.windows, u.perWindow = (n+subChunksPerWindow-1)/subChunksPerWindow, min(n, subChunksPerWindow)
	u.slotSize = slotSize(l.MaxChunkLen(), u.subChunkSize)
	return u
}

// slotSize is the length in bytes of slots for messages of up to longest bytes, but at most most. There are few, since slots are cut anew for
// each.
func slotSize(longest, limit int) int { return min(limit, max(4096, 1<<bits.Len(uint(longest)))) }

// subChunkSize is the length in bytes of the pieces in which chunks are moved: windowUnits equal ones if that leaves them at least
// minSubChunk long, and never longer than maxSub. It depends on nothing that differs between ranks.
func subChunkSize(l *schedule.Layout, maxSub int) int {
	if l.Collective.Rooted() && l.Collective.HasBlocks() { // a rank may pass on the blocks of half of all
		maxSub = min(maxSub, maxForwardedBytes/(subChunksPerWindow*l.Ranks))
	}
	sub := maxSub
	if !l.Collective.HasPairBlocks() || l.BlockEnds == nil { // else nobody knows all lengths
		sub = max((l.MaxChunkLen()+subChunksPerWindow-1)/subChunksPerWindow, min(minSubChunk, maxSub))
		sub = min((sub+4095)&^4095, maxSub)
	}
	return max(sub/l.Elem, 1) * l.Elem
}

// subChunk is the place of unit u of a chunk in window w within the chunk. n is 0 when the chunk ends before it.
func (p *partition) subChunk(chunk, w, u int) (off, n int) {
	off = (w*subChunksPerWindow + u) * p.subChunkSize
	return off, max(0, min(p.subChunkSize, p.Len(chunk)-off))
}

// MaxMessageSize is the length in bytes of the longest message by which r passes on an array of so many bytes, where sub-chunks are at
// most maxSub long.
func MaxMessageSize(r *schedule.Schedule, bytes, elem, maxSub int) int {
	count := bytes / elem
	if r.Collective.HasBlocks() {
		count /= r.Ranks
	}
	l := r.Layout(elem, count)
	return min(l.MaxChunkLen(), subChunkSize(&l, maxSub))
}
