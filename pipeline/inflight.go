package pipeline

import "github.com/ringo-ccl/ringo/internal/plan/schedule"

// maxRingSubChunk is the largest size in bytes for which the pool holds the scratch buffers of a ring at
// the depth that it needs.
const maxRingSubChunk = 1 << 20

// subChunkFor returns the maximum sub-chunk size of sched in bytes, without Coarse.
//
// In a ring, a rank sends a sub-chunk only in return for one that it has received, so a link never carries more
// than the sub-chunks of one window. While one of them is being received, the others must fill the link. If
// they are too small to add up to InTransit, the size is doubled until they do, up to about maxRingSubChunk.
// The same holds for a pairwise AllReduce, except that it has a window in flight for each peer.
func (c *Config) subChunkFor(sched *schedule.Schedule) int {
	wanted := min(c.InTransit/(subChunksPerWindow-1), maxRingSubChunk)
	chunks := sched.ChunksPerRound()

	size := c.SubChunk
	for chunks > 0 && chunks*size < wanted {
		size *= 2
	}
	return size
}

// In a plan that follows sites, the uplinks are idle while the first window is reduced within the sites, and
// while the last window is distributed there. Smaller windows shorten these periods, so the plan aims for
// siteWindows windows. But sub-chunks of less than minSiteSubChunk bytes would lose more to the fixed cost of
// each message than they gain.
const (
	siteWindows     = 4
	minSiteSubChunk = 32 << 10
)

// siteSubChunk returns the largest sub-chunk size in bytes that suits a plan that follows sites.
func (c *Config) siteSubChunk(layout *schedule.Layout) int {
	chunkSize := layout.TotalLen() / layout.Chunks
	toFillLink := c.InTransitWithinSite / (subChunksPerWindow - 1)

	// On a long path, use fewer windows rather than a last one that is nearly empty. Its few sub-chunks would wait for the
	// latency at every hop, with nothing else to send meanwhile.
	windows := siteWindows
	for windows > 1 && windows*subChunksPerWindow*toFillLink > chunkSize {
		windows--
	}

	return alignUp(max(ceilDiv(chunkSize, windows*subChunksPerWindow), minSiteSubChunk, toFillLink), pageSize)
}

// depthFor returns the depth of a flow with sub-chunks of size bytes and the given number of peers.
func (c *Config) depthFor(size, peers int) int {
	if c.Outstanding == 0 || c.Coarse { // coarse sub-chunks are large enough
		return c.Depth
	}

	// Divide the outstanding bytes among the peers that this rank sends to. These may be only half of its peers,
	// as in a ring. Then add two sub-chunks to those in transit: one that is leaving, and one that is being
	// reduced.
	perPeer := c.Outstanding / (size * max(peers/2, 1))
	return max(c.Depth, min(perPeer+2, maxDepth))
}
