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

// Chunk sizes in bytes from which CMA is faster than staging. CMA saves a copy but pins every page
// once per reader.
const (
	// minCMAExchange applies if every chunk has one reader, so that staging adds the most work.
	minCMAExchange = 32 << 10
	// minCMAGather is larger because the senders stage while the root copies its own block.
	minCMAGather = 256 << 10
	// minCMAUncached applies otherwise: only a copy that misses the L2 cache is worth saving.
	minCMAUncached = 1 << 20
)

// In an AllReduce, CMA wins only for sources that exceed the caches and are in huge pages. Buffers
// above maxCMAAllReduce bytes are not moved to huge pages.
const minCMAAllReduce, maxCMAAllReduce = 8 << 20, 32 << 20

// defaultStrategy implements Auto. It depends only on values that are the same on all ranks.
func (n *Node) defaultStrategy() CopyStrategy {
	c, pair := n.op.Layout.Collective, len(n.Ranks) == 2
	staged, minCMA := LargeBlocks, minCMAUncached
	switch {
	case c.Reduces():
		if c.Replicates() && (n.op.MaxSourceLen < minCMAAllReduce || n.op.MaxSourceLen > maxCMAAllReduce) {
			return LargeBlocks
		}
	case c.CollectsBlocks():
		minCMA = minCMAGather
	case c.HasBlocks():
		if pair || !c.Replicates() {
			minCMA = minCMAExchange
		}
	case pair: // a broadcast, whose two copies run in parallel
		staged, minCMA = SmallBlocks, 2*minCMAUncached
	default:
		return LargeBlocks
	}
	if n.op.MaxChunkLen >= minCMA && n.MayUseCMA(c.Reduces()) {
		return CMA
	}
	return staged
}
