package tuner

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// This file has the requirements and the costs of the algorithms for large hosts, which follow a
// schedule.GroupTree. The costs count the messages that the busiest rank receives, and their bytes.

const (
	// minGroupedRanks is the number of ranks on a host from which groups are considered. With fewer, the
	// extra hops would save only a few messages.
	minGroupedRanks = 2 * schedule.MaxFanout

	// maxMessagesPerPair is the most chunks that a plan for one host may send from one rank to another.
	maxMessagesPerPair = 16

	// otherCacheCost is the cost of a message or a byte from another last-level cache, relative to one from
	// the same. On AMD Zen 3, the ratio was measured at 4.5 for latency and about 3 for bandwidth.
	otherCacheCost = 3
)

// hasLargeHost reports whether the group has a host on which grouping may pay off. If ranks share CPUs it
// does not, because every hop waits for the scheduler.
func (p *Profile) hasLargeHost(q *Query) bool {
	if !q.Shared || q.Places == nil {
		return false
	}
	largest := q.Ranks
	if len(q.Hosts) > 1 {
		largest = slices.Max(q.Hosts)
	}
	ranks, cpus := p.busiestHost(q)
	return largest >= minGroupedRanks && ranks <= cpus
}

// groupedExclusion is the part of exclusionReason that concerns grouped algorithms.
func (a *algorithm) groupedExclusion(p *Profile, q *Query) string {
	requested := q.Algorithm == a.name
	converts := q.Collective.Reduces() && (q.Prescaled || q.PartialBytes > 0)
	switch {
	case !requested && !p.hasLargeHost(q):
		return fmt.Sprintf("has no advantage unless a host has %d or more ranks and a CPU for each", minGroupedRanks)
	case a.multiHost:
		return ""
	case q.GPUs:
		return "does not support groups with GPUs"
	case converts:
		return "does not support prescaled inputs or a wider accumulator"
	case q.Collective.HasBlocks() && q.Network.blocksPerPair() > maxMessagesPerPair:
		return "requires more ranks in each cache"
	}
	return ""
}

// groups returns the tree of the ranks, which it builds on first use.
func (n *Network) groups() *schedule.GroupTree {
	if n.tree == nil {
		shape := n.Shape(HostTree, 0)
		if len(shape.Hosts) <= 1 {
			shape.Hosts = nil
		}
		n.tree = schedule.NewGroupTree(&shape)
	}
	return n.tree
}

// blocksPerPair bounds the blocks that one rank passes to another in a grouped plan. The ranks of an
// innermost group divide all blocks among them.
func (n *Network) blocksPerPair() int {
	most := 0
	for rank := range n.ranks {
		if levels := n.groups().Levels(rank); len(levels) > 0 {
			most = max(most, ceilDiv(n.ranks, levels[0].Fanout))
		}
	}
	return most
}

func ceilDiv[T int | int64](a, b T) T { return (a + b - 1) / b }

// levels returns the groups of the first rank of the largest host. No other rank there has larger ones.
func (e *estimate) levels() []schedule.Level {
	n := e.q.Network
	rank := 0
	if e.multiHost {
		rank = slices.MaxFunc(n.hosts, func(a, b []int) int { return len(a) - len(b) })[0]
	}
	return n.groups().Levels(rank)
}

// relativeCost returns the cost of crossing the boundary of a level within a host.
func relativeCost(l schedule.Level) int64 {
	if l.Boundary == schedule.NoBoundary {
		return 1
	}
	return otherCacheCost
}

// sharedMessageTime returns the time to receive messages of the given size from other subgroups of a level.
// Each also costs a sender some time.
func (e *estimate) sharedMessageTime(l schedule.Level, messages, bytes int64) int64 {
	return relativeCost(l) * (e.cpuTime(2*messages*e.p.Shared.MessageNS) + e.sharedCopyTime(messages*bytes))
}

// sharedHop is like sharedMessageTime, but includes the latency.
func (e *estimate) sharedHop(l schedule.Level, messages, bytes int64) int64 {
	return relativeCost(l)*e.p.Shared.LatencyNS + e.sharedMessageTime(l, messages, bytes)
}

// localExchange estimates one hop in which a rank receives the given bytes from every rank of its host.
func (e *estimate) localExchange(bytes int64) int64 {
	var ns, latency int64
	inSubgroup := int64(1)
	for _, l := range e.levels() {
		if l.Boundary == schedule.HostBoundary {
			break
		}
		inGroup := min(inSubgroup*int64(l.Fanout), e.local)
		ns += e.sharedMessageTime(l, inGroup-inSubgroup, bytes)
		latency = relativeCost(l) * e.p.Shared.LatencyNS
		inSubgroup = inGroup
	}
	return latency + ns
}

// directOnLargeHost estimates the direct algorithm in the same terms as the grouped ones.
func (e *estimate) directOnLargeHost() int64 {
	c := e.q.Collective
	block := e.n / e.ranks
	switch {
	case c.HasBlocks():
		return e.localExchange(block)
	case c.Reduces():
		return min(e.localExchange(e.n), 2*e.localExchange(block))
	}

	// In a Broadcast, all ranks of another cache fetch the data over the same link.
	copies := int64(1)
	for _, l := range e.levels() {
		if l.Boundary != schedule.NoBoundary {
			copies = max(otherCacheCost+2, int64(e.levels()[0].Fanout))
		}
	}
	return e.localExchange(0) + e.sharedCopyTime(copies*e.n)
}

// tree estimates one hop per level and direction. An AllReduce crosses the outermost level only once.
func (e *estimate) tree() int64 {
	c := e.q.Collective
	levels := e.levels()

	var ns int64
	for i, l := range levels {
		peers := int64(l.Fanout - 1)
		up := e.sharedHop(l, peers, e.n)
		down := e.sharedHop(l, peers, 0) + relativeCost(l)*e.sharedCopyTime(e.n)
		if l.Boundary == schedule.HostBoundary {
			down = e.roundLatency(peers) + e.hopTime(peers*e.n)
			up = down + e.reduceTime(peers*e.n)
		}

		if c.Reduces() {
			ns += up
		}
		crossedOnce := c.Reduces() && i == len(levels)-1
		if c.Replicates() && !crossedOnce {
			ns += down
		}
	}
	return max(ns, e.networkNS)
}

// grouped estimates one hop per level and phase. At each level, a rank receives the chunks that it owns from
// the other subgroups, or does the reverse.
func (e *estimate) grouped() int64 {
	c := e.q.Collective
	levels := e.levels()
	if len(levels) == 0 {
		return e.sharedCopyTime(e.n)
	}

	chunks := e.ranks
	if !c.HasBlocks() {
		chunks = 2 * int64(levels[0].Fanout)
	}

	var ns int64
	owned := chunks
	for _, l := range levels {
		owned = ceilDiv(owned, int64(l.Fanout))
		ns += e.sharedHop(l, owned*int64(l.Fanout-1), e.n/chunks)
	}

	switch {
	case c.ReplicatesReduction():
		return 2 * ns
	case c.Rooted(): // the root collects all chunks
		return ns + e.sharedHop(levels[len(levels)-1], chunks, e.n/chunks)
	}
	return ns
}
