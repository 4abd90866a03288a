package intranode

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// CopyStrategy is how private buffers reach other ranks. All give the same result, and which is fastest depends on the processor's caches, on the
// pages that the buffers lie in, and on what the kernel does before it copies. So the ranks try them.
type CopyStrategy uint8

const (
	// Auto is no way: the ranks find out which is fastest for each size.
	Auto CopyStrategy = iota
	// LargeBlocks passes them through the segments' blocks, as much at a time as these hold.
	LargeBlocks
	// SmallBlocks passes them through the beginnings of blocks: less waits in the caches, and more signals are given.
	SmallBlocks
	// CMA has the kernel copy out of them.
	CMA

	numStrategies = iota
)

// minSmallBlock is the least that ShortBlocks uses of a block, in bytes.
const minSmallBlock = 16 << 10

// smallBlockSize is how much ShortBlocks uses where ranks publish so many bytes: others read the first part while the next is copied.
func (c *Config) smallBlockSize(bytes int) int {
	return min(max(bytes/4, minSmallBlock), c.BlockSize/4)
}

// selectors says which way is taken for each kind of operation. One rank times those of a kind and decides; its line tells the others what holds
// from the next one on, so that all take the same.
type selectors map[job.SizeClass]*selector

// selector is a way, and what the rank that decides knows of the others.
type selector struct {
	current, next CopyStrategy
	active        bool         // there were private buffers
	best          CopyStrategy // when no other is tried
	baseline      time.Duration
	wins          [numStrategies]int // of a way that was tried, over the usual one just before
	calls         int
}

const (
	minGainDivisor = 12 // one part in so many
	winsToSwitch   = 3  // more than defeats, and the way is the usual one
)

// get is the choice for a kind.
func (w selectors) get(k job.SizeClass) *selector {
	c := w[k]
	if c == nil {
		c = &selector{current: LargeBlocks, next: LargeBlocks, best: LargeBlocks}
		w[k] = c
	}
	return c
}

// record notes how long an operation took, and plans the next, which may go by the ways up to last. A way that is tried is compared with
// the call before: all take longer at first, and buffers come to lie in other pages.
func (c *selector) record(strategy, highest CopyStrategy, d time.Duration) {
	switch {
	case strategy == c.best:
		c.baseline = d
	case d < c.baseline-c.baseline/minGainDivisor:
		if c.wins[strategy]++; c.wins[strategy] == winsToSwitch {
			c.best, c.wins = strategy, [numStrategies]int{}
		}
	default:
		c.wins[strategy] = max(c.wins[strategy]-1, 0)
	}
	c.calls++
	c.next = c.best
	if every := c.trialInterval(); c.calls%every == 0 {
		other := LargeBlocks + CopyStrategy(c.calls/every)%(highest-1)
		if other >= c.best {
			other++
		}
		c.next = other
	}
}

// trialInterval is how many calls pass for one that tries another way.
func (c *selector) trialInterval() int {
	switch {
	case c.calls < 16:
		return 2
	case c.calls < 1024:
		return 16
	}
	return 256
}

// tuningRank is the index of the rank that times an operation: the first whose result needs what others have.
func (n *Node) tuningRank() int {
	l := &n.op.Layout
	for i, rank := range n.Ranks {
		if l.HasResult(rank) && (!l.HasSource(rank) || l.HasSource(n.Ranks[(i+1)%len(n.Ranks)])) {
			return i
		}
	}
	return 0
}
