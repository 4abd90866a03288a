package intranode

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// Way is how private buffers reach other ranks. All give the same result, and which is fastest depends on the processor's caches, on the
// pages that the buffers lie in, and on what the kernel does before it copies. So the ranks try them.
type Way uint8

const (
	// Measured is no way: the ranks find out which is fastest for each size.
	Measured Way = iota
	// LongBlocks passes them through the segments' blocks, as much at a time as these hold.
	LongBlocks
	// ShortBlocks passes them through the beginnings of blocks: less waits in the caches, and more signals are given.
	ShortBlocks
	// Fetched has the kernel copy out of them.
	Fetched

	wayCount = iota
)

// shortestBlock is the least that ShortBlocks uses of a block, in bytes.
const shortestBlock = 16 << 10

// shortRoom is how much ShortBlocks uses where ranks publish so many bytes: others read the first part while the next is copied.
func (c *Config) shortRoom(bytes int) int { return min(max(bytes/4, shortestBlock), c.Block/4) }

// ways says which way is taken for each kind of operation. One rank times those of a kind and decides; its line tells the others what holds
// from the next one on, so that all take the same.
type ways map[job.Kind]*choice

// choice is a way, and what the rank that decides knows of the others.
type choice struct {
	agreed, planned Way
	matters         bool // there were private buffers
	usual           Way  // when no other is tried
	last            time.Duration
	wins            [wayCount]int // of a way that was tried, over the usual one just before
	calls           int
}

const (
	clearGain  = 12 // one part in so many
	enoughWins = 3  // more than defeats, and the way is the usual one
)

// of is the choice for a kind.
func (w ways) of(k job.Kind) *choice {
	c := w[k]
	if c == nil {
		c = &choice{agreed: LongBlocks, planned: LongBlocks, usual: LongBlocks}
		w[k] = c
	}
	return c
}

// took notes how long an operation took, and plans the next, which may go by the ways up to last. A way that is tried is compared with
// the call before: all take longer at first, and buffers come to lie in other pages.
func (c *choice) took(way, last Way, d time.Duration) {
	switch {
	case way == c.usual:
		c.last = d
	case d < c.last-c.last/clearGain:
		if c.wins[way]++; c.wins[way] == enoughWins {
			c.usual, c.wins = way, [wayCount]int{}
		}
	default:
		c.wins[way] = max(c.wins[way]-1, 0)
	}
	c.calls++
	c.planned = c.usual
	if every := c.every(); c.calls%every == 0 {
		other := LongBlocks + Way(c.calls/every)%(last-1)
		if other >= c.usual {
			other++
		}
		c.planned = other
	}
}

// every is how many calls pass for one that tries another way.
func (c *choice) every() int {
	switch {
	case c.calls < 16:
		return 2
	case c.calls < 1024:
		return 16
	}
	return 256
}

// judge is the index of the rank that times an operation: the first whose result needs what others have.
func (n *Node) judge() int {
	l := &n.run.Layout
	for i, rank := range n.Ranks {
		if l.HasResult(rank) && (!l.HasSource(rank) || l.HasSource(n.Ranks[(i+1)%len(n.Ranks)])) {
			return i
		}
	}
	return 0
}
