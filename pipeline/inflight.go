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
