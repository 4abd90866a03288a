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
	hostOf  []int   // by rank; nil if the messages within a host use the network too
	out, in []int64 // by domain
}

// send counts unfinished and finished chunks sent between two positions in the shape's order.
func (c *counter) send(from, to, partial, final int) {
	if order := c.shape.Order; order != nil {
		from, to = order[from], order[to]
	}
	fromDomain, toDomain := c.domains[from], c.domains[to]
	isLocal := c.hostOf != nil && c.hostOf[from] == c.hostOf[to]
	if fromDomain == toDomain || isLocal {
		return
	}

	units := int64(partial)*c.partialWidth + int64(final)*c.finalWidth
	c.out[fromDomain] += units
	c.in[toDomain] += units
}

// count counts all messages and returns the number of chunks that make up the data. It reads them
// from the plan, unless that would take quadratic time.
func (c *counter) count() (chunks int) {
	switch {
	case c.bruck:
		return c.bruckAllGather()
	case c.algorithm == Bruck:
		return c.bruckAllToAll()
	case c.collective.HasPairBlocks():
		return c.allToAll()
	case c.algorithm == Ring:
		return c.ring()
	case c.algorithm == HierarchicalSites:
		return c.sitePaths()
	case c.algorithm == Hierarchical || c.algorithm == HierarchicalPairwise || c.algorithm == HierarchicalFlat:
		if c.collective.Rooted() {
			c.shape.Hosts = c.shape.ChainOfHosts(c.collective)
		}
		sh := schedule.NewSharding(&c.shape)
		c.withinHosts(sh, 1)
		if c.algorithm == Hierarchical {
			return c.hostRing(sh)
		}
		return c.hostMesh(sh)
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
	return c.sendAll(c.cache.get(sendsKey{collective: collective, algorithm: name, ranks: c.shape.Ranks, root: c.root}))
}

// sendAll counts the messages of a list.
func (c *counter) sendAll(list sendList) (chunks int) {
	for _, s := range list.sends {
		c.send(s.from, s.to, s.partial, s.final)
	}
	return list.chunks
}

// bruckAllGather counts the allgather with which the flat algorithm distributes the inputs.
func (c *counter) bruckAllGather() (chunks int) {
	exchange := schedule.NewInputExchange(&c.shape)
	for host, ranks := range exchange.Hosts {
		for _, round := range exchange.Rounds(host, 0) { // all ranks of a host receive the same inputs
			for index, rank := range ranks {
				sender := round.Senders[index%len(round.Senders)]
				c.send(sender, rank, round.In.Len(), 0)
			}
		}
	}

	if c.collective.ReplicatesBlocks() {
		return c.shape.Ranks
	}
	return 1 // each block of the allgather is a whole input
}

// allToAll counts one block from each rank of a domain to each rank outside it that it does not reach
// through shared memory. As many blocks come in, so it counts only one direction.
func (c *counter) allToAll() (chunks int) {
	sizes := make([]int, len(c.out))
	for _, domain := range c.domains {
		sizes[domain]++
	}

	for rank, domain := range c.domains {
		nearby := sizes[domain]
		if c.hostOf != nil { // one of the domain and the host contains the other
			nearby = max(nearby, len(c.shape.Hosts[c.hostOf[rank]]))
		}
		c.out[domain] += int64(c.shape.Ranks - nearby)
	}
	return c.shape.Ranks
}

// bruckAllToAll counts, for each round, the blocks whose distance has that round's bit.
func (c *counter) bruckAllToAll() (chunks int) {
	n := c.shape.Ranks
	for hop := 1; hop < n; hop *= 2 {
		// As the distance counts up from 0, the bit is set in the second half of each period.
		period := 2 * hop
		inWholePeriods := n / period * hop
		inLastPeriod := max(n%period-hop, 0)
		blocks := inWholePeriods + inLastPeriod

		for r := range n {
			c.send(r, (r+hop)%n, 0, blocks)
		}
	}
	return n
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

// hostRing counts the rings or, for a rooted collective, the chains that the owners of each shard form.
func (c *counter) hostRing(sh *schedule.Sharding) (chunks int) {
	hosts := c.shape.Hosts
	for shard := range sh.Shards() {
		inShard := c.chunksIn(sh, shard)
		chunks += inShard

		for host := range hosts {
			next := (host + 1) % len(hosts)
			from, to := sh.Owners[host][shard], sh.Owners[next][shard]
			switch {
			case c.collective.ReplicatesReduction(): // all chunks but one, in each phase
				c.send(from, to, inShard-1, inShard-1)
			case c.collective.ReducesBlocks(): // all but the parts that end on this host
				c.send(from, to, inShard-partsOf(sh, host, shard), 0)
			case c.collective.ReplicatesBlocks(): // all but the parts that start on the next host
				c.send(from, to, 0, inShard-partsOf(sh, next, shard))
			case next == 0: // a chain ends at the last host
			case c.collective.Reduces():
				c.send(from, to, 1, 0)
			default:
				c.send(from, to, 0, 1)
			}
		}
	}
	return chunks
}

// sitePaths counts the messages of a plan that follows sites.
func (c *counter) sitePaths() (chunks int) {
	sched, err := schedule.Lookup(c.collective, c.algorithm, c.shape)
	if err != nil {
		return 1 // compiling the plan reports the error
	}

	// withinHosts counts in the chunks of hostRing, which differ from the chunks of this plan. Count in a smaller
	// unit, of which both kinds of chunk are whole multiples.
	sh := schedule.NewSharding(&c.shape)
	perRingChunk := sched.Chunks
	if sched.Division != nil {
		perRingChunk = sched.Division[0].Count
	}
	for shard := range sh.Shards() {
		chunks += c.chunksIn(sh, shard) * perRingChunk
	}
	layout := sched.Layout(1, chunks)
	if c.collective.HasBlocks() {
		layout.Count = chunks / c.shape.Ranks
	}

	c.withinHosts(sh, perRingChunk)
	for t := range sched.Transfers() {
		if units := layout.Len(t.Chunk); t.Final {
			c.send(t.From, t.To, 0, units)
		} else {
			c.send(t.From, t.To, units, 0)
		}
	}
	return chunks
}

// hostMesh counts the direct messages between the owners of each shard, in the same unit as hostRing.
func (c *counter) hostMesh(sh *schedule.Sharding) (chunks int) {
	hosts := c.shape.Hosts
	rootHost := slices.IndexFunc(hosts, func(ranks []int) bool { return slices.Contains(ranks, c.root) })
	for shard := range sh.Shards() {
		chunks += c.chunksIn(sh, shard)
		for from := range hosts {
			for to := range hosts {
				partial, final := c.betweenOwners(sh, shard, from, to, rootHost)
				c.send(sh.Owners[from][shard], sh.Owners[to][shard], partial, final)
			}
		}
	}
	return chunks
}

// betweenOwners returns the unfinished and finished chunks of shard that one host of a mesh sends to another.
func (c *counter) betweenOwners(sh *schedule.Sharding, shard, from, to, rootHost int) (partial, final int) {
	relays := c.algorithm == HierarchicalPairwise
	switch {
	case c.collective.ReducesBlocks():
		return partsOf(sh, to, shard), 0
	case c.collective.ReplicatesBlocks():
		return 0, partsOf(sh, from, shard)
	case c.collective.ReplicatesReduction():
		return 1, oneIf(relays)
	case c.collective.Reduces() && relays:
		return oneIf(to != rootHost), oneIf(to == rootHost)
	case c.collective.Reduces():
		return oneIf(to == rootHost), 0
	case relays:
		return 0, oneIf(to != rootHost)
	default:
		return 0, oneIf(from == rootHost)
	}
}

func oneIf(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

// withinHosts counts the messages of a hierarchical plan between ranks of the same host, unless those share memory. A
// chunk of hostRing counts as the given number of units.
func (c *counter) withinHosts(sh *schedule.Sharding, units int) {
	if c.shape.Shared {
		return
	}

	for shard := range sh.Shards() {
		chunks := c.chunksIn(sh, shard)
		for host, ranks := range c.shape.Hosts {
			for _, rank := range ranks {
				// The chunks that start or end at rank rather than at the owner.
				isSpare := c.collective.HasBlocks() && sh.HomeShard(host, rank) < 0
				own := oneIf(isSpare)
				if c.collective.Rooted() && rank == c.root {
					own = chunks
				}
				c.withOwner(rank, sh.Owners[host][shard], units*chunks, units*own)
			}
		}
	}
}

// withOwner counts the messages between a rank and the local owner of a shard. Of the shard's chunks,
// own start or end at the rank.
func (c *counter) withOwner(rank, owner, chunks, own int) {
	if !c.collective.Reduces() {
		c.send(rank, owner, 0, own)
		c.send(owner, rank, 0, chunks-own)
		return
	}

	c.send(rank, owner, chunks, 0)
	if c.collective.Replicates() {
		c.send(owner, rank, 0, chunks)
	} else {
		c.send(owner, rank, 0, own)
	}
}

// chunksIn returns the number of chunks in a shard of the hierarchical algorithm. Blocks count in the
// unit of partsOf.
func (c *counter) chunksIn(sh *schedule.Sharding, shard int) int {
	switch {
	case c.collective.HasBlocks():
		parts := 0
		for host := range c.shape.Hosts {
			parts += partsOf(sh, host, shard)
		}
		return parts
	case c.collective.Rooted() && c.algorithm == HierarchicalPairwise:
		return len(c.shape.Hosts) - 1
	case c.collective.Rooted() || c.algorithm == HierarchicalFlat:
		return 1
	default:
		return len(c.shape.Hosts)
	}
}

// partsOf returns how much of the given host's blocks travels in shard. The unit is 1/Shards of a block. The
// block of an owner travels whole in its home shard, and the block of a spare rank has one unit in every shard.
func partsOf(sh *schedule.Sharding, host, shard int) int {
	parts := len(sh.Spares[host])
	if owner := sh.Owners[host][shard]; sh.HomeShard(host, owner) == shard {
		parts += sh.Shards()
	}
	return parts
}

// hostChain counts the chains of hierarchical-ordered, with each shard as one chunk. It crosses every
// link forward as a partial result and backward as a result.
func (c *counter) hostChain() (chunks int) {
	shape := c.shape
	shape.Hosts = slices.SortedFunc(slices.Values(shape.Hosts), slices.Compare) // in rank order
	sh := schedule.NewSharding(&shape)

	for shard := range sh.Shards() {
		for host := range len(shape.Hosts) - 1 {
			left, right := sh.Owners[host][shard], sh.Owners[host+1][shard]
			c.send(left, right, 1, 0)
			c.send(right, left, 0, 1)
		}
	}
	return sh.Shards()
}
