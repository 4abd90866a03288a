package intranode

// A CopyStrategy is a method of making non-shared buffers available to peers. All give the same
// result. See ADR 24.
type CopyStrategy uint8

const (
	// Auto chooses by collective, size and number of ranks.
	Auto CopyStrategy = iota
	// LargeBlocks copies through whole staging blocks.
	LargeBlocks
	// SmallBlocks uses only part of each block, trading more signals for a smaller cache footprint.
	SmallBlocks
	// CMA reads peers' memory with cross-memory attach.
	CMA
)

// minSmallBlock is the smallest window in bytes that SmallBlocks aims for.
const minSmallBlock = 16 << 10

// smallBlockSize returns the window size of SmallBlocks for inputs of the given size. Having
// several windows lets peers read one while the next is copied.
func (c *Config) smallBlockSize(bytes int) int {
	return min(max(bytes/4, minSmallBlock), c.BlockSize/4)
}

// strategy returns the copy strategy for the current operation.
func (n *Node) strategy() CopyStrategy {
	strategy := n.CopyStrategy
	if strategy == Auto {
		strategy = n.defaultStrategy()
	}
	if strategy == CMA && (!n.CMA || n.hasPartialResults()) {
		return LargeBlocks
	}
	return strategy
}

// hasPartialResults reports whether ranks without a result buffer reduce chunks for the root. Those
// chunks exist only in staging blocks, which rules out CMA.
func (n *Node) hasPartialResults() bool {
	l := &n.op.Layout
	return l.Collective.Reduces() && l.Collective.Rooted()
}

// Sizes in bytes at which CMA is faster than staging. CMA saves a copy but pins every page once per
// reader.
const (
	// minCMABlock applies to a block with one reader, and minCMAReplicatedBlock to one with several.
	minCMABlock           = 256 << 10
	minCMAReplicatedBlock = 1 << 20
	// In reductions and broadcasts, staging overlaps with other work. CMA then wins only for sources
	// that exceed the caches and are in huge pages. Sources above maxCMASource are not moved to huge pages.
	minCMASource, maxCMASource = 2 << 20, 32 << 20
)

// defaultStrategy implements Auto. It depends only on values that are the same on all ranks.
func (n *Node) defaultStrategy() CopyStrategy {
	j := n.op.Job
	c, pair := j.Layout.Collective, len(n.Ranks) == 2
	minSource := minCMASource
	if c.ReplicatesReduction() { // reads the peer twice
		minSource *= 4
	}
	switch {
	case c.HasBlocks() && !c.Reduces():
		if j.MaxChunkLen >= minCMAReplicatedBlock || j.MaxChunkLen >= minCMABlock && (pair || !c.Replicates()) {
			return CMA
		}
	case pair && j.MaxSourceLen >= minSource && j.MaxSourceLen <= maxCMASource:
		return CMA
	case pair && !c.Reduces() && j.MaxSourceLen <= n.BlockSize: // pipeline a broadcast
		return SmallBlocks
	}
	return LargeBlocks
}
