package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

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
	wanted := max(c.InTransit/(subChunksPerWindow-1), c.subChunkToHideStall(sched))
	wanted = min(wanted, maxRingSubChunk)
	chunks := sched.ChunksPerRound()

	size := c.SubChunk
	for chunks > 0 && chunks*size < wanted {
		size *= 2
	}
	return size
}

// chainSubChunk returns the limit in bytes on the sub-chunks of a one-way chain; see program.ChainMessage.
func (c *Config) chainSubChunk(sched *schedule.Schedule, layout *schedule.Layout) int {
	bytes := layout.TotalLen()
	if sched.Hierarchical() { // each shard has a chain of its own
		bytes /= sched.Shards()
	}
	return program.ChainMessage(bytes, sched.OneWayHops(), c.MessageCost) &^ (pageSize - 1)
}

// subChunkToHideStall returns the sub-chunk size in bytes from which it matters little that each window of sched waits
// for the latency between sites. It returns 0 if the windows do not wait; see [schedule.Schedule.StallsBetweenSites].
//
// For example, each of four hosts in two sites sends six chunks in an AllReduce, and so 24 sub-chunks in a window. If a
// sub-chunk takes two latencies to send, a window takes 48. Waiting for one round trip then adds 4%.
func (c *Config) subChunkToHideStall(sched *schedule.Schedule) int {
	if !sched.StallsBetweenSites() {
		return 0
	}
	return 2 * min(c.InTransit, maxRingSubChunk) // the callers choose no larger size, and the product cannot overflow
}

// In a plan that follows sites, the uplinks are idle while the first window is reduced within the sites, and
// while the last window is distributed there. Smaller windows shorten these periods, so the plan aims for
// siteWindows windows. But sub-chunks of less than minSiteSubChunk bytes would lose more to the fixed cost of
// each message than they gain. The number of windows never affects the result.
const (
	siteWindows     = 4
	minSiteSubChunk = 32 << 10
)

// siteSubChunk returns the sub-chunk size in bytes that suits sched, which follows sites. It is at most limit.
func (c *Config) siteSubChunk(sched *schedule.Schedule, layout *schedule.Layout, limit int) int {
	longestChunk := 0 // MaxChunkLen would give the length of a whole block where blocks are divided
	for chunk := range layout.Chunks {
		longestChunk = max(longestChunk, layout.Len(chunk))
	}

	// The sub-chunks must fill the links within a site, and hide any wait for the other sites.
	least := max(c.InTransitWithinSite/(subChunksPerWindow-1), c.subChunkToHideStall(sched), 1)
	windows := min(longestChunk/subChunksPerWindow/least, siteWindows)
	windows = max(windows, ceilDiv(longestChunk, subChunksPerWindow*limit), 1)

	// Divide the chunks evenly among the windows. A last window that is nearly empty would wait as long as a full one.
	size := ceilDiv(longestChunk, windows*subChunksPerWindow)
	return min(alignUp(max(size, minSiteSubChunk), pageSize), limit)
}

// depthFor returns the depth of a flow that runs p with the given partition. buffers is set if the transport accepts data
// before a receive is posted, and completes a send before the data has arrived, as a socket does.
//
// The buffers of such a transport keep its links busy at any depth, except in a reduction that follows sites. A gateway
// there combines a sub-chunk from its own site with one from another site, which arrives one latency later. The first
// sub-chunk counts toward the depth until then. At a small depth, the gateway could not receive the next window from its
// own site meanwhile, so every window would wait for that latency.
func (c *Config) depthFor(p *program.Program, part *partition, buffers bool) int {
	awaitsOtherSites := p.Schedule.FollowsSites() && part.Collective.Reduces() && part.windows > 1
	if buffers && !awaitsOtherSites {
		return c.Depth
	}
	if c.Outstanding == 0 || c.Coarse { // coarse sub-chunks are large enough
		return c.Depth
	}

	// Divide the outstanding bytes among the peers that this rank sends to. These may be only half of its peers,
	// as in a ring. Then add two sub-chunks to those in transit: one that is leaving, and one that is being
	// reduced.
	perPeer := c.Outstanding / (part.subChunkSize * max(len(p.Peers)/2, 1))
	return max(c.Depth, min(perPeer+2, maxDepth))
}
