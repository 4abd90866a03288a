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
	fromDomain, toDomain := c.domains[from], c.domains[to]
	if fromDomain == toDomain {
		return
	}

	units := int64(partial)*c.partialWidth + int64(final)
	c.out[fromDomain] += units
	c.in[toDomain] += units
}

// count counts all messages and returns the number of chunks that make up the data. It reads them
// from the plan, unless that would take quadratic time.
func (c *counter) count() (chunks int) {
	switch {
	case c.bruck:
		return c.bruckAllGather()
	case c.collective.HasPairBlocks():
		return c.allToAll()
	case c.algorithm == Ring:
		return c.ring()
	case c.algorithm == Hierarchical:
		if !c.shape.Shared {
			c.withinHosts()
		}
		return c.hostRing()
	case c.algorithm == HierarchicalOrdered:
		return c.hostChain()
	case c.algorithm == Chain && c.collective.ReducesBlocks():
		return c.chainReduceScatter()
	default:
		return c.plan(c.collective, c.algorithm)
	}
}

// plan counts the Send steps of a plan.
func (c *counter) plan(collective schedule.Collective, name string) (chunks int) {
	list := c.cache.get(sendsKey{collective: collective, algorithm: name, ranks: c.shape.Ranks, root: c.root})
	for _, s := range list.sends {
		c.send(s.from, s.to, s.partial, s.final)
	}
	return list.chunks
}

// bruckAllGather counts the allgather with which the flat algorithm distributes the inputs.
func (c *counter) bruckAllGather() (chunks int) {
	c.plan(schedule.AllGather, "bruck")
	if c.collective.ReplicatesBlocks() {
		return c.shape.Ranks
	}
	return 1 // each block of the allgather is a whole input
}

// allToAll counts one block from each rank of a domain to each rank outside it. As many blocks come
// in, so it counts only one direction.
func (c *counter) allToAll() (chunks int) {
	sizes := make([]int64, len(c.out))
	for _, domain := range c.domains {
		sizes[domain]++
	}
	for domain, inside := range sizes {
		outside := int64(c.shape.Ranks) - inside
		c.out[domain] = inside * outside
	}
	return c.shape.Ranks
}

// ring counts n-1 chunks to the next rank in each phase. The second phase of a Reduce sends one chunk
// to the root instead.
func (c *counter) ring() (chunks int) {
	n := c.shape.Ranks
	root := c.root
	if c.shape.Order != nil {
		root = slices.Index(c.shape.Order, root)
	}

	for i := range n {
		next := (i + 1) % n
		c.send(i, next, n-1, 0)
		switch {
		case c.collective.ReplicatesReduction():
			c.send(i, next, 0, n-1)
		case c.collective.Rooted():
			c.send(i, root, 0, 1)
		}
	}
	return n
}

// chainReduceScatter counts all chunks on each link of the chain, and one from the last rank to each
// of the others.
func (c *counter) chainReduceScatter() (chunks int) {
	n := c.shape.Ranks
	for r := range n - 1 {
		c.send(r, r+1, n, 0)
		c.send(n-1, r, 0, 1)
	}
	return n
}

// hostRing counts the rings or, for Broadcast, the chains that the owners of each shard form.
func (c *counter) hostRing() (chunks int) {
	hosts := c.shape.Hosts
	for shard := range c.shape.Shards() {
		inShard := c.chunksIn(shard)
		chunks += inShard

		for i, host := range hosts {
			next := hosts[(i+1)%len(hosts)]
			from, to := owner(host, shard), owner(next, shard)
			switch {
			case c.collective.ReplicatesReduction(): // all chunks but one, in each phase
				c.send(from, to, inShard-1, inShard-1)
			case c.collective.ReducesBlocks(): // all but the block that ends on this host
				c.send(from, to, inShard-blocksOf(host, shard), 0)
			case c.collective.ReplicatesBlocks(): // all but the block that starts on the next host
				c.send(from, to, 0, inShard-blocksOf(next, shard))
			case !slices.Contains(next, c.root): // a Broadcast stops before it returns to the root
				c.send(from, to, 0, 1)
			}
		}
	}
	return chunks
}

// withinHosts counts the messages of a hierarchical plan between ranks of the same host, in the same
// unit as hostRing.
func (c *counter) withinHosts() {
	for shard := range c.shape.Shards() {
		chunks := c.chunksIn(shard)
		for _, host := range c.shape.Hosts {
			for _, rank := range host {
				isRoot := c.collective.Rooted() && rank == c.root
				if c.collective.Reduces() || isRoot { // inputs go to the owner
					c.send(rank, owner(host, shard), chunks, 0)
				}
				if c.collective.Replicates() && !isRoot { // results come from it
					c.send(owner(host, shard), rank, 0, chunks)
				}
			}
		}
	}
}

// chunksIn returns the number of chunks in a shard of the hierarchical algorithm.
func (c *counter) chunksIn(shard int) int {
	switch {
	case c.collective.HasBlocks():
		blocks := 0
		for _, host := range c.shape.Hosts {
			blocks += blocksOf(host, shard)
		}
		return blocks
	case c.collective.Rooted():
		return 1
	default:
		return len(c.shape.Hosts)
	}
}

// hostChain counts the chains of hierarchical-ordered, with each shard as one chunk. It crosses every
// link forward as a partial result and backward as a result.
func (c *counter) hostChain() (chunks int) {
	hosts := slices.SortedFunc(slices.Values(c.shape.Hosts), slices.Compare) // in rank order
	shards := c.shape.Shards()
	for shard := range shards {
		for i := range len(hosts) - 1 {
			left, right := owner(hosts[i], shard), owner(hosts[i+1], shard)
			c.send(left, right, 1, 0)
			c.send(right, left, 0, 1)
		}
	}
	return shards
}

// owner returns the rank of host that owns shard.
func owner(host []int, shard int) int { return host[shard%len(host)] }

// blocksOf returns the number of blocks, 0 or 1, that host contributes to shard.
func blocksOf(host []int, shard int) int {
	if shard < len(host) {
		return 1
	}
	return 0
}
