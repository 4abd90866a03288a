package pipeline

import "github.com/ringo-ccl/ringo/internal/plan/schedule"

// maxRingSubChunk is the largest size in bytes for which the pool holds the scratch buffers of a ring at
// the depth that it needs.
const maxRingSubChunk = 1 << 20

// subChunkFor returns the maximum sub-chunk size of sched in bytes, without Coarse.
//
// A rank of a ring sends a sub-chunk only for one that it has received, so a link never carries more than one window.
// All but one of its sub-chunks must fill the link, while that one is being received. The same holds for a
// pairwise AllReduce, with a window for each peer.
func (c *Config) subChunkFor(sched *schedule.Schedule) int {
	wanted := min(c.InTransit/(subChunksPerWindow-1), maxRingSubChunk)
	chunks := sched.ChunksPerRound()

	size := c.SubChunk
	for chunks > 0 && chunks*size < wanted {
		size *= 2
	}
	return size
}

// A plan that follows sites leaves the uplinks idle while its first window is reduced within the sites, and while its
// last one is distributed there. It therefore aims for siteWindows windows. Sub-chunks of less than minSiteSubChunk
// bytes would lose more to the cost of each message than they gain.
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

// depthFor returns the depth of a flow that has sub-chunks of size bytes and so many peers.
func (c *Config) depthFor(size, peers int) int {
	if c.Outstanding == 0 || c.Coarse { // coarse sub-chunks are large enough
		return c.Depth
	}

	// The peers share the link, but half of them may only send. Besides those in transit, one sub-chunk is leaving and
	// one is being reduced.
	perPeer := c.Outstanding / (size * max(peers/2, 1))
	return max(c.Depth, min(perPeer+2, maxDepth))
}
