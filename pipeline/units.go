package pipeline

import (
	"math/bits"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// windowUnits is how many sub-chunks of each chunk form a window: enough that a rank sends one while it waits for the next, few enough
// that all of a window stays in the cache. A sub-chunk is called a unit here.
const windowUnits = 4

// minSubChunk is the smallest sub-chunk in bytes that a message is cut into to overlap its transfer with its reduction.
const minSubChunk = 128 << 10

// maxPassed is how many bytes of the blocks of all ranks a window has.
const maxPassed = 32 << 20

// units divides the chunks of a message into sub-chunks and windows.
type units struct {
	*schedule.Layout
	sub     int // bytes, a multiple of the element's size
	slot    int // bytes that any sub-chunk fits into
	windows int
	each    int // how many a window has of the longest chunk
}

func newUnits(l *schedule.Layout, maxSub int) units {
	u := units{Layout: l, sub: subChunk(l, maxSub)}
	n := (l.Longest() + u.sub - 1) / u.sub
	u.windows, u.each = (n+windowUnits-1)/windowUnits, min(n, windowUnits)
	u.slot = slotFor(l.Longest(), u.sub)
	return u
}

// slotFor is the length in bytes of slots for messages of up to longest bytes, but at most most. There are few, since slots are cut anew for
// each.
func slotFor(longest, most int) int { return min(most, max(4096, 1<<bits.Len(uint(longest)))) }

// subChunk is the length in bytes of the pieces in which chunks are moved: windowUnits equal ones if that leaves them at least
// minSubChunk long, and never longer than maxSub. It depends on nothing that differs between ranks.
func subChunk(l *schedule.Layout, maxSub int) int {
	if l.Collective.Rooted() && l.Collective.Blocks() { // a rank may pass on the blocks of half of all
		maxSub = min(maxSub, maxPassed/(windowUnits*l.Ranks))
	}
	sub := maxSub
	if !l.Collective.Pairs() || l.Blocks == nil { // else nobody knows all lengths
		sub = max((l.Longest()+windowUnits-1)/windowUnits, min(minSubChunk, maxSub))
		sub = min((sub+4095)&^4095, maxSub)
	}
	return max(sub/l.Elem, 1) * l.Elem
}

// unit is the place of unit u of a chunk in window w within the chunk. n is 0 when the chunk ends before it.
func (p *units) unit(chunk, w, u int) (off, n int) {
	off = (w*windowUnits + u) * p.sub
	return off, max(0, min(p.sub, p.Len(chunk)-off))
}

// LongestMessage is the length in bytes of the longest message by which r passes on an array of so many bytes, where sub-chunks are at
// most maxSub long.
func LongestMessage(r *schedule.Rule, bytes, elem, maxSub int) int {
	count := bytes / elem
	if r.Collective.Blocks() {
		count /= r.Ranks
	}
	l := r.Layout(elem, count)
	return min(l.Longest(), subChunk(&l, maxSub))
}
