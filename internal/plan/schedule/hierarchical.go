package schedule

import "slices"

// The hierarchical algorithms send the minimum number of bytes between hosts. They divide the data
// into shards, each of which has one owner per host; see [Sharding]. Only its owners send a shard
// between hosts, so it stays on one rail. Every step between hosts has its own messages within the
// host, so the two kinds of traffic overlap.

// A hostRing passes one chunk per host around the owners of a shard.
type hostRing struct {
	shard int
	// chunks holds, by host, the chunk that is finished there or that starts there.
	chunks []ringChunk
}

// A ringChunk is a chunk together with the rank that needs its reduction or that provides it.
type ringChunk struct {
	number int
	holder int // noRank if the ring has no chunk for this host
}

// hierarchicalSteps implements AllReduce as a ReduceScatter followed by an AllGather, each on a ring
// of hosts. Each shard has its own ring, and therefore one chunk per host.
func hierarchicalSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	rings := p.shardRings()
	steps := p.appendRingReduce(nil, rings)
	return p.appendRingGather(steps, rings)
}

// shardRings returns the rings of an AllReduce.
func (p *hostPosition) shardRings() []hostRing {
	rings := make([]hostRing, p.Shards())
	for shard := range rings {
		rings[shard].shard = shard
		for host, owners := range p.Owners {
			c := ringChunk{number: shard*len(p.Hosts) + host, holder: owners[shard]}
			rings[shard].chunks = append(rings[shard].chunks, c)
		}
	}
	return rings
}

func hierarchicalChunks(s *Shape) int { return s.sharding.Shards() * len(s.Hosts) }

func chunkPerShard(s *Shape) int { return s.sharding.Shards() }

// hierarchicalReduceScatterSteps is the first half of hierarchicalSteps, on the ranks' blocks.
func hierarchicalReduceScatterSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendRingReduce(nil, p.blockRings())
}

// hierarchicalAllGatherSteps is the second half of hierarchicalSteps, also on blocks.
func hierarchicalAllGatherSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendRingGather(nil, p.blockRings())
}

// divideSpareBlocks divides the block of each spare rank into one part per shard. If it stayed whole,
// one shard would have up to twice the bytes of the others.
func divideSpareBlocks(s *Shape) Division {
	sh := s.sharding
	spares := slices.Concat(sh.Spares...)
	extra := make([]int, len(spares)*(sh.Shards()-1))
	for spare, block := range spares {
		if s.Order != nil {
			block = s.Order[block]
		}
		for shard := 1; shard < sh.Shards(); shard++ {
			extra[sh.extraChunk(spare, shard)] = block
		}
	}
	return Divide(s.Ranks, extra)
}

// blockRings returns the rings of a collective with blocks. Each shard has a ring for the blocks of
// its owners, followed by one for its parts of the blocks of each host's first spare rank, and so on.
func (p *hostPosition) blockRings() []hostRing {
	var rings []hostRing
	for shard := range p.Shards() {
		rings = append(rings, p.ownersRing(shard))
		for spare := range p.LargestHost() - p.Shards() {
			rings = append(rings, p.sparesRing(shard, spare))
		}
	}
	return rings
}

// ownersRing returns the ring for the blocks of the owners of shard.
func (p *hostPosition) ownersRing(shard int) hostRing {
	ring := hostRing{shard: shard, chunks: make([]ringChunk, len(p.Hosts))}
	for host, owners := range p.Owners {
		owner := owners[shard]
		ring.chunks[host] = ringChunk{number: owner, holder: owner}
		if p.HomeShard(host, owner) != shard { // it owns several shards, and its block is in another
			ring.chunks[host].holder = noRank
		}
	}
	return ring
}

// sparesRing returns the ring for shard's part of the block of the nth spare rank of each host.
func (p *hostPosition) sparesRing(shard, n int) hostRing {
	ring := hostRing{shard: shard, chunks: make([]ringChunk, len(p.Hosts))}
	earlierSpares := 0
	for host, spares := range p.Spares {
		c := &ring.chunks[host]
		switch {
		case n >= len(spares):
			c.holder = noRank
		case shard == 0:
			*c = ringChunk{number: spares[n], holder: spares[n]}
		default:
			*c = ringChunk{number: p.Ranks + p.extraChunk(earlierSpares+n, shard), holder: spares[n]}
		}
		earlierSpares += len(spares)
	}
	return ring
}

// hierarchicalBroadcastSteps scatters the shards within the root's host and pipelines each along a
// chain of hosts. Each shard is one chunk.
func hierarchicalBroadcastSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	rootHost := positionOf(s.Root, s).host
	hostsVisited := (p.host - rootHost + len(s.Hosts)) % len(s.Hosts)

	var steps []Step
	for shard := range p.Shards() {
		steps = p.appendSpread(steps, p.hop(shard, hostsVisited), shard, s.Root)
	}
	return steps
}

// hierarchicalReduceSteps is the reverse of hierarchicalBroadcastSteps. It pipelines each shard along
// a chain of hosts that ends at the root's, where the shard's owner passes it to the root.
func hierarchicalReduceSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	firstHost := positionOf(s.Root, s).host + 1
	hostsVisited := (p.host - firstHost + len(s.Hosts)) % len(s.Hosts)

	var steps []Step
	for shard := range p.Shards() {
		steps = p.appendCollect(steps, p.hop(shard, hostsVisited), shard, s.Root)
	}
	return steps
}

// hierarchicalOrderedSteps implements AllReduce from left to right in rank order. Partial results
// travel along a chain of hosts, whose ranks must be consecutive. Results return in the opposite
// direction, so that later partial results never queue behind them. With two hosts the buffer
// crosses the link once in each direction, which is optimal. With more, an inner host sends it twice.
func hierarchicalOrderedSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	chunks := hierarchicalOrderedChunks(s)
	hostsVisited := p.host // every chunk starts on host 0

	var steps []Step
	for c := range chunks {
		h := p.hop(c%p.Shards(), hostsVisited)
		steps = p.appendReduce(steps, h, c)
	}
	for c := range chunks {
		h := p.directedHop(c%p.Shards(), len(s.Hosts)-1-hostsVisited, -1)
		steps = p.appendForward(steps, h, c)
	}
	return steps
}

// hierarchicalOrderedChunks gives each shard one chunk per link of the chain. The engine limits the
// data in flight per chunk, so this keeps all links busy during the round trip.
func hierarchicalOrderedChunks(s *Shape) int {
	links := max(len(s.Hosts)-1, 1)
	return s.sharding.Shards() * links
}

// A hop is one host's part in the path of a chunk through all hosts.
type hop struct {
	owner int   // on this host
	from  int   // the previous rank on the path, or noRank
	to    []int // the next ones
}

// hop returns the hop for a chunk of shard that has already visited the given number of hosts.
func (p *hostPosition) hop(shard, visited int) hop { return p.directedHop(shard, visited, 1) }

// directedHop is like hop for a path in the given direction around the ring, which is 1 or -1.
func (p *hostPosition) directedHop(shard, visited, direction int) hop {
	h := hop{owner: p.Owners[p.host][shard], from: noRank}
	if visited > 0 {
		h.from = p.Owners[p.hostAt(-direction)][shard]
	}
	if visited < len(p.Hosts)-1 {
		h.to = []int{p.Owners[p.hostAt(direction)][shard]}
	}
	return h
}

// appendRingReduce appends the steps after which each chunk of the rings is finished at its holder.
func (p *hostPosition) appendRingReduce(steps []Step, rings []hostRing) []Step {
	for _, ring := range rings {
		for visited := range len(p.Hosts) {
			// A chunk starts one host after the host that finishes it.
			finisher := p.hostAt(-visited - 1)
			if c := ring.chunks[finisher]; c.holder != noRank {
				steps = p.appendCollect(steps, p.hop(ring.shard, visited), c.number, c.holder)
			}
		}
	}
	return steps
}

// appendRingGather appends the steps that distribute each chunk of the rings from its holder to all
// ranks.
func (p *hostPosition) appendRingGather(steps []Step, rings []hostRing) []Step {
	for _, ring := range rings {
		for visited := range len(p.Hosts) {
			origin := p.hostAt(-visited)
			if c := ring.chunks[origin]; c.holder != noRank {
				steps = p.appendSpread(steps, p.hop(ring.shard, visited), c.number, c.holder)
			}
		}
	}
	return steps
}

// appendCollect appends one hop of the reduction of chunk c, which rank destination needs. On the last
// host, the owner hands the finished chunk to it.
func (p *hostPosition) appendCollect(steps []Step, h hop, c, destination int) []Step {
	steps = p.appendReduce(steps, h, c)
	if h.to != nil {
		return steps
	}
	return p.appendHandOver(steps, h.owner, destination, c)
}

// appendHandOver appends this rank's part in passing the finished chunk c between two ranks, if they differ.
func (p *hostPosition) appendHandOver(steps []Step, from, to, c int) []Step {
	switch {
	case from != to && p.rank == from:
		return append(steps, Step{Send, to, c, c + 1})
	case from != to && p.rank == to:
		return append(steps, Step{Recv, from, c, c + 1})
	}
	return steps
}

// appendSpread appends one hop of the distribution of chunk c from rank origin. On the first host,
// origin hands the chunk to the owner, which does not send it back.
func (p *hostPosition) appendSpread(steps []Step, h hop, c, origin int) []Step {
	if h.from == noRank && h.owner != origin {
		if p.rank == origin {
			return append(steps, Step{Send, h.owner, c, c + 1})
		}
		h.from = origin
	}
	return p.appendForward(steps, h, c)
}

// appendReduce is like appendPartial, but finishes the chunk at the end of its path.
func (p *hostPosition) appendReduce(steps []Step, h hop, c int) []Step {
	steps = p.appendPartial(steps, h, c)
	if p.rank == h.owner && h.to == nil {
		return append(steps, Step{Finish, -1, c, c + 1})
	}
	return steps
}

// appendPartial appends the steps in which the owner reduces the local inputs into the partial result
// of chunk c, and sends it on.
func (p *hostPosition) appendPartial(steps []Step, h hop, c int) []Step {
	if p.rank != h.owner {
		return append(steps, Step{Send, h.owner, c, c + 1})
	}

	// The partial result of the earlier hosts is the first operand.
	inputs := p.local
	if h.from != noRank {
		inputs = append([]int{h.from}, inputs...)
	}
	if len(inputs) > 1 {
		steps = appendRecvReduce(steps, p.rank, inputs, c)
	}

	for _, next := range h.to {
		steps = append(steps, Step{Send, next, c, c + 1})
	}
	return steps
}

// appendForward appends the steps in which the owner receives chunk c and sends it to the next host
// and to the local ranks that do not have it.
func (p *hostPosition) appendForward(steps []Step, h hop, c int) []Step {
	if p.rank != h.owner {
		return append(steps, Step{Recv, h.owner, c, c + 1})
	}

	if h.from != noRank {
		steps = append(steps, Step{Recv, h.from, c, c + 1})
	}
	for _, next := range h.to {
		steps = append(steps, Step{Send, next, c, c + 1})
	}
	for d := 1; d < len(p.local); d++ {
		peer := p.local[(p.index+d)%len(p.local)]
		if peer != h.from { // the chunk may have come from its origin on this host
			steps = append(steps, Step{Send, peer, c, c + 1})
		}
	}
	return steps
}

// hierarchicalScratch returns the scratch space of a hierarchical reduction.
//
// If each rank owns at most one shard, all its rings have the same members and follow each other on
// the same connections. Some rank can then always make progress with two chunks per ring. A rank that
// owns several shards must be able to hold all their chunks, or one ring could starve another.
func hierarchicalScratch(sch *Schedule) Scratch {
	smallest, largest := sizeRange(sch.Hosts)
	shardsPerRank := sch.Shards() / smallest

	switch {
	case shardsPerRank == 1:
		return Scratch{Chunks: 2 * ringsPerShard(sch), Peers: largest}
	case sch.Collective.Rooted(): // a shard is one chunk
		return Scratch{Chunks: shardsPerRank, Peers: 2 * largest}
	}
	return Scratch{Chunks: len(sch.Hosts) * shardsPerRank * ringsPerShard(sch), Peers: 2 * largest}
}

func ringsPerShard(sch *Schedule) int {
	if sch.Collective.HasBlocks() {
		return 1 + sch.LargestHost() - sch.Shards()
	}
	return 1
}
