package intranode

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// A CopyStrategy is a method of making non-shared buffers available to peers. All give the same
// result. The fastest depends on cache sizes, page sizes and the kernel, so by default it is found
// by measurement (see ADR 24).
type CopyStrategy uint8

const (
	// Auto times the other strategies and uses the fastest for each size class.
	Auto CopyStrategy = iota
	// LargeBlocks copies through whole staging blocks.
	LargeBlocks
	// SmallBlocks uses only part of each block, trading more signals for a smaller cache footprint.
	SmallBlocks
	// CMA reads peers' memory with cross-memory attach.
	CMA

	numStrategies = iota
)

// minSmallBlock is the smallest window in bytes that SmallBlocks aims for.
const minSmallBlock = 16 << 10

// smallBlockSize returns the window size of SmallBlocks for inputs of the given size. Having
// several windows lets peers read one while the next is copied.
func (c *Config) smallBlockSize(bytes int) int {
	return min(max(bytes/4, minSmallBlock), c.BlockSize/4)
}

// selectors holds one selector per size class. The tuning rank times the operations and announces
// in its header which strategy all ranks use from the next operation on.
type selectors map[job.SizeClass]*selector

// A selector chooses a copy strategy. Ranks other than the tuning rank use only current.
type selector struct {
	current, next CopyStrategy
	active        bool         // non-shared buffers have been seen
	best          CopyStrategy // used between trials
	baseline      time.Duration
	wins          [numStrategies]int // net number of trials won against best
	calls         int
}

const (
	minGainDivisor = 12 // a trial wins if it is more than 1/12 faster
	winsToSwitch   = 3  // net wins needed to become the best strategy
)

// get returns the selector for k, creating it on first use.
func (s selectors) get(k job.SizeClass) *selector {
	sel := s[k]
	if sel == nil {
		sel = &selector{current: LargeBlocks, next: LargeBlocks, best: LargeBlocks}
		s[k] = sel
	}
	return sel
}

// record notes that strategy took d and picks the next one from LargeBlocks through highest. A
// trial is compared only with the latest run of the best strategy, because timings drift during
// warm-up and as buffers move to huge pages.
func (sel *selector) record(strategy, highest CopyStrategy, d time.Duration) {
	switch {
	case strategy == sel.best:
		sel.baseline = d
	case d < sel.baseline-sel.baseline/minGainDivisor:
		if sel.wins[strategy]++; sel.wins[strategy] == winsToSwitch {
			sel.best, sel.wins = strategy, [numStrategies]int{}
		}
	default:
		sel.wins[strategy] = max(sel.wins[strategy]-1, 0)
	}
	sel.calls++
	sel.next = sel.best
	if every := sel.trialInterval(); sel.calls%every == 0 {
		other := LargeBlocks + CopyStrategy(sel.calls/every)%(highest-1)
		if other >= sel.best {
			other++
		}
		sel.next = other
	}
}

// trialInterval returns the number of calls per trial of an alternative strategy.
func (sel *selector) trialInterval() int {
	switch {
	case sel.calls < 16:
		return 2
	case sel.calls < 1024:
		return 16
	}
	return 256
}

// tuningRank returns the local rank that times the operation: the first whose result depends on a
// peer's input.
func (n *Node) tuningRank() int {
	l := &n.op.Layout
	for i, rank := range n.Ranks {
		if l.HasResult(rank) && (!l.HasSource(rank) || l.HasSource(n.Ranks[(i+1)%len(n.Ranks)])) {
			return i
		}
	}
	return 0
}
