package tuner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A counter adds up the chunks that an algorithm sends out of and into the domains of one level.
type counter struct {
	loadKey
	cache   *SendCache
	shape   schedule.Shape
	domains Uplink
	out, in []int64 // by domain
}

// send counts unfinished and finished chunks sent between two positions in the shape's order.
func (c *counter) send(from, to, partial, final int) {
	if order := c.shape.Order; order != nil {
		from, to = order[from], order[to]
	}
	if from, to = c.domains[from], c.domains[to]; from != to {
		units := int64(partial)*c.partialWidth + int64(final)
		c.out[from] += units
		c.in[to] += units
	}
}

// count counts all messages and returns the number of chunks that make up the data. It reads them
// from the plan, unless that would take quadratic time.
func (c *counter) count() (chunks int) {
	ranks := c.shape.Ranks
	switch {
	case c.bruck:
		c.plan(schedule.AllGather, "bruck")
		if !c.collective.ReplicatesBlocks() {
			return 1 // each block of the allgather is a whole input
		}
	case c.collective.HasPairBlocks():
		for _, d := range c.domains {
			c.out[d]++
		}
		for d, size := range c.out {
			c.out[d] = size * (int64(ranks) - size)
		}
	case c.algorithm == Ring:
		c.ring()
	case c.algorithm == Hierarchical:
		if !c.shape.Shared {
			c.withinHosts()
		}
		return c.hostRing()
	case c.algorithm == HierarchicalOrdered:
		return c.hostChain()
	case c.algorithm == Chain && c.collective.ReducesBlocks():
		for r := range ranks - 1 {
			c.send(r, r+1, ranks, 0)
			c.send(ranks-1, r, 0, 1)
		}
	default:
		return c.plan(c.collective, c.algorithm)
	}
	return ranks
}

// plan counts the Send steps of a plan and returns its number of chunks.
func (c *counter) plan(collective schedule.Collective, name string) int {
	list := c.cache.get(sendsKey{collective, name, c.shape.Ranks, c.root})
	for _, s := range list.sends {
		c.send(s.from, s.to, s.partial, s.final)
	}
	return list.chunks
}

func (c *counter) ring() {
	n, root := c.shape.Ranks, c.root
	if c.shape.Order != nil {
		root = slices.Index(c.shape.Order, root)
	}
	for i := range n {
		c.send(i, (i+1)%n, n-1, 0)
		switch {
		case c.collective.ReplicatesReduction():
			c.send(i, (i+1)%n, 0, n-1)
		case c.collective.Rooted():
			c.send(i, root, 0, 1)
		}
	}
}

// hostRing counts the rings or, for Broadcast, the chains that the owners of each shard form.
func (c *counter) hostRing() (chunks int) {
	hosts, shards := c.shape.Hosts, c.shape.Shards()
	for shard := range shards {
		blocks := c.blocks(shard)
		for i, host := range hosts {
			next := hosts[(i+1)%len(hosts)]
			from, to := owner(host, shard), owner(next, shard)
			switch {
			case c.collective.ReplicatesReduction():
				chunks = len(hosts) * shards
				c.send(from, to, len(hosts)-1, len(hosts)-1)
			case c.collective.ReducesBlocks():
				chunks = c.shape.Ranks
				c.send(from, to, blocks-blocksOf(host, shard), 0)
			case c.collective.ReplicatesBlocks():
				chunks = c.shape.Ranks
				c.send(from, to, 0, blocks-blocksOf(next, shard))
			case !slices.Contains(next, c.root):
				chunks = shards
				c.send(from, to, 0, 1)
			}
		}
	}
	return chunks
}

// owner returns the rank of host that owns shard.
func owner(host []int, shard int) int { return host[shard%len(host)] }

// blocksOf returns the number of blocks, 0 or 1, that host contributes to shard.
func blocksOf(host []int, shard int) int { return min(max(len(host)-shard, 0), 1) }

// blocks returns the number of blocks in shard.
func (c *counter) blocks(shard int) (n int) {
	for _, host := range c.shape.Hosts {
		n += blocksOf(host, shard)
	}
	return n
}

// withinHosts counts the messages of a hierarchical plan between ranks of the same host, in the same
// unit as hostRing.
func (c *counter) withinHosts() {
	for shard := range c.shape.Shards() {
		chunks := len(c.shape.Hosts)
		if c.collective.HasBlocks() {
			chunks = c.blocks(shard)
		} else if c.collective.Rooted() {
			chunks = 1
		}
		for _, host := range c.shape.Hosts {
			for _, rank := range host {
				isRoot := c.collective.Rooted() && rank == c.root
				if c.collective.Reduces() || isRoot {
					c.send(rank, owner(host, shard), chunks, 0)
				}
				if c.collective.Replicates() && !isRoot {
					c.send(owner(host, shard), rank, 0, chunks)
				}
			}
		}
	}
}

// hostChain counts the chains of hierarchical-ordered.
func (c *counter) hostChain() (shards int) {
	hosts, shards := slices.SortedFunc(slices.Values(c.shape.Hosts), slices.Compare), c.shape.Shards()
	for shard := range shards {
		for i := range len(hosts) - 1 {
			left, right := owner(hosts[i], shard), owner(hosts[i+1], shard)
			c.send(left, right, 1, 0)
			c.send(right, left, 0, 1)
		}
	}
	return shards
}
