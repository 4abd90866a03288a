package schedule

import "slices"

// The hierarchical algorithms send the minimum number of bytes between hosts. They divide the data into shards,
// each of which has one owner per host; see [Sharding]. Only the owners of a shard send it between hosts, so it
// stays on one rail. The ranks of a host exchange each chunk just when its owner needs it or has received it,
// and not in a separate phase. The traffic within hosts therefore overlaps with that between hosts.

// A hostRing lists chunks that travel around the owners of one shard. Unless the reduction follows sites,
// element i is the chunk that host i finishes or provides.
type hostRing []ringChunk

// A ringChunk is a chunk of a hostRing. Its holder is the rank at which its reduction ends, or at which its
// distribution starts.
type ringChunk struct {
	number int
	shard  int
	holder int // noRank if the ring has no chunk for this host
	host   int // of the holder
	turn   int // gives the chunks of one host different gateways in the other sites; see SiteTree.laneOf
}

// chunksOf returns the chunks that the rings have.
func chunksOf(rings []hostRing) []ringChunk {
	isMissing := func(c ringChunk) bool { return c.holder == noRank }
	return slices.DeleteFunc(slices.Concat(rings...), isMissing)
}

// hierarchicalSteps implements AllReduce as a ReduceScatter followed by an AllGather, each on a ring
// of hosts. Each shard has its own ring. If the algorithm follows sites, so do the chunks; see [SiteTree].
func hierarchicalSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	steps := p.appendRingReduce(nil)
	return p.appendRingGather(steps)
}

// hierarchicalReduceScatterSteps is the first half of hierarchicalSteps, on the ranks' blocks.
func hierarchicalReduceScatterSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendRingReduce(nil)
}

// hierarchicalAllGatherSteps is the second half of hierarchicalSteps, also on blocks.
func hierarchicalAllGatherSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendRingGather(nil)
}

// hierarchicalChunks gives each shard one chunk per lane. Without sites, that is one per host.
func hierarchicalChunks(s *Shape) int { return s.sharding.Shards() * s.paths.Lanes() }

func chunkPerShard(s *Shape) int { return s.sharding.Shards() }

// shardRings returns the rings of an AllReduce.
func shardRings(s *Shape) []hostRing {
	paths := s.paths
	lanes := paths.Lanes()

	rings := make([]hostRing, s.sharding.Shards())
	for shard := range rings {
		for lane := range lanes {
			host := paths.root.gateway(lane)
			rings[shard] = append(rings[shard], ringChunk{
				number: shard*lanes + lane,
				shard:  shard,
				holder: s.sharding.Owners[host][shard],
				host:   host,
				turn:   lane/paths.places[host].period + shard,
			})
		}
	}
	return rings
}

// blockRings returns the rings of a collective with blocks, and the division of the blocks into their chunks.
//
// Each shard has one ring for the blocks of its owners. A spare rank owns no shard. If its block were added to
// one shard, that shard would have up to twice the bytes of the others, so the block is divided among all
// shards. Each shard therefore has a second ring for its parts of the blocks of every host's first spare rank,
// a third ring for those of the second spare rank, and so on. If the sites differ in size, all blocks are
// divided further; see SiteTree.blockParts.
func blockRings(s *Shape) (rings []hostRing, division Division) {
	sh := s.sharding
	parts := s.paths.blockParts(sh.Shards())
	ringsPerPart := 1 + s.LargestHost() - sh.Shards()

	for shard := range sh.Shards() {
		for n := range ringsPerPart {
			for part := range parts {
				ring := make(hostRing, len(s.Hosts))
				for host := range ring {
					ring[host] = ringChunk{shard: shard, holder: sh.holder(host, shard, n), host: host, turn: shard*parts + part}
				}
				rings = append(rings, ring)
			}
		}
	}
	return rings, numberParts(s, rings)
}

// numberParts numbers the chunks of the rings as parts of their holders' blocks.
func numberParts(s *Shape, rings []hostRing) Division {
	var extra []int
	hasFirstPart := make([]bool, s.Ranks)
	for _, ring := range rings {
		for host, c := range ring {
			switch {
			case c.holder == noRank:
			case !hasFirstPart[c.holder]:
				hasFirstPart[c.holder] = true
				ring[host].number = c.holder
			default:
				ring[host].number = s.Ranks + len(extra)
				extra = append(extra, c.holder)
			}
		}
	}

	if s.Order != nil { // the holders are positions in it
		for i, position := range extra {
			extra[i] = s.Order[position]
		}
	}
	return Divide(s.Ranks, extra)
}

// hierarchicalBroadcastSteps scatters the shards within the root's host and pipelines each along
// [Shape.ChainOfHosts]. Each shard is one chunk.
func hierarchicalBroadcastSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	hostsVisited := p.host

	var steps []Step
	for shard := range p.Shards() {
		steps = p.appendSpread(steps, p.hop(shard, hostsVisited), shard, s.Root)
	}
	return steps
}

// hierarchicalReduceSteps is the reverse of hierarchicalBroadcastSteps. It pipelines each shard along
// a chain of hosts that ends at the root's, where the shard's owner passes it to the root. Like byHostSteps, it
// reduces the inputs of each host first, and so computes the same bits as the other hierarchical algorithms.
func hierarchicalReduceSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	hostsVisited := p.host

	var steps []Step
	for shard := range p.Shards() {
		steps = p.appendHopByHost(steps, p.hop(shard, hostsVisited), shard, s.Root)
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

// A hop is one host's part in the path of a chunk through all hosts. All its ranks are owners of the chunk's
// shard.
type hop struct {
	owner int   // on this host
	from  []int // the previous ranks on the path; only a reduction can have several
	to    []int // the next ones
}

// hop returns the hop for a chunk of shard that has already visited the given number of hosts.
func (p *hostPosition) hop(shard, visited int) hop { return p.directedHop(shard, visited, 1) }

// directedHop is like hop for a path in the given direction around the ring, which is 1 or -1.
func (p *hostPosition) directedHop(shard, visited, direction int) hop {
	h := hop{owner: p.Owners[p.host][shard]}
	if visited > 0 {
		h.from = p.ownersOn(shard, p.hostAt(-direction))
	}
	if visited < len(p.Hosts)-1 {
		h.to = p.ownersOn(shard, p.hostAt(direction))
	}
	return h
}

// ownersOn returns the owners of shard on the given hosts, or nil if there are none.
func (p *hostPosition) ownersOn(shard int, hosts ...int) []int {
	var owners []int
	for _, host := range hosts {
		owners = append(owners, p.Owners[host][shard])
	}
	return owners
}

// A visit is a chunk of a hostRing, together with this host's hop for that chunk.
type visit struct {
	ringChunk
	hop
	visited []int // see passage
}

// visits returns this host's hops for the chunks of all rings. path is SiteTree.reduction or
// SiteTree.distribution, and is called on paths.
//
// The hops are in the order in which their chunks can arrive: first those that start on this host, then those that
// have passed one other host, and so on. All hosts sort by the same rule, and passage.visited grows along each path.
// The two ends of a connection therefore agree on the order of its messages, and no hop waits for a later one.
func (p *hostPosition) visits(path func(*SiteTree, *passage, ringChunk, int)) []visit {
	rings := p.rings
	if p.overlapsRings {
		rings = []hostRing{slices.Concat(rings...)}
	}

	var all []visit
	for _, ring := range rings {
		start := len(all)
		for _, c := range chunksOf([]hostRing{ring}) {
			var at passage
			path(p.paths, &at, c, p.host)
			h := hop{owner: p.Owners[p.host][c.shard], from: p.ownersOn(c.shard, at.from...), to: p.ownersOn(c.shard, at.to...)}
			all = append(all, visit{ringChunk: c, hop: h, visited: at.visited})
		}
		slices.SortStableFunc(all[start:], func(a, b visit) int { return slices.Compare(a.visited, b.visited) })
	}
	return all
}

// mustOverlapRings reports whether a plan of c treats the chunks of all its rings as one ring. Otherwise each hostRing
// finishes before the next one starts, which bounds the scratch space. That leaves links idle in two cases:
//
//   - With sites, the uplink would be idle at the start and the end of every ring, while the chunks move within a site.
//   - If a rank owns several shards, their rings share its connections. In a collective with blocks, some of these
//     rings have chunks from only a few hosts, and most links would be idle while those chunks pass all hosts.
func (s *Shape) mustOverlapRings(c Collective) bool {
	return !s.paths.Flat() || (c.HasBlocks() && s.mostShardsPerRank() > 1)
}

// reductionVisits returns the visits of the reduction.
func (p *hostPosition) reductionVisits() []visit {
	return p.visits((*SiteTree).reduction)
}

// appendRingReduce appends the steps after which each chunk of the rings is finished at its holder.
func (p *hostPosition) appendRingReduce(steps []Step) []Step {
	for _, v := range p.reductionVisits() {
		steps = p.appendCollect(steps, v.hop, v.number, v.holder)
	}
	return steps
}

// appendRingGather appends the steps that distribute each chunk of the rings from its holder to all
// ranks.
func (p *hostPosition) appendRingGather(steps []Step) []Step {
	for _, v := range p.visits((*SiteTree).distribution) {
		steps = p.appendSpread(steps, v.hop, v.number, v.holder)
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
	if h.from == nil && h.owner != origin {
		if p.rank == origin {
			return append(steps, Step{Send, h.owner, c, c + 1})
		}
		h.from = []int{origin}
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

	// The partial results of the earlier hosts are the first operands.
	inputs := slices.Concat(h.from, p.local)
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

	for _, previous := range h.from {
		steps = append(steps, Step{Recv, previous, c, c + 1})
	}
	for _, next := range h.to {
		steps = append(steps, Step{Send, next, c, c + 1})
	}
	for d := 1; d < len(p.local); d++ {
		peer := p.local[(p.index+d)%len(p.local)]
		if !slices.Contains(h.from, peer) { // the chunk may have come from its origin on this host
			steps = append(steps, Step{Send, peer, c, c + 1})
		}
	}
	return steps
}

// hierarchicalScratch returns the scratch space of a hierarchical reduction.
//
// If each rank owns at most one shard, all rings of a rank have the same members, and their messages follow
// each other on the same connections. Room for two chunks per ring then guarantees that some rank can make
// progress. A rank that owns several shards is on rings with different members, which advance independently. It
// must be able to hold all their chunks, or one ring could take all the scratch space and block another.
func hierarchicalScratch(sch *Schedule) Scratch {
	_, largest := sizeRange(sch.Hosts)
	shardsPerRank := sch.mostShardsPerRank()

	switch {
	case shardsPerRank == 1:
		return Scratch{Chunks: 2 * ringsPerShard(sch), Peers: largest}
	case sch.Collective.Rooted(): // a shard is one chunk
		return Scratch{Chunks: shardsPerRank, Peers: 2 * largest}
	}
	return Scratch{Chunks: len(sch.Hosts) * shardsPerRank * ringsPerShard(sch), Peers: 2 * largest}
}

// mostShardsPerRank returns the number of shards that each rank of the smallest host owns.
func (s *Shape) mostShardsPerRank() int {
	smallest, _ := sizeRange(s.Hosts)
	return s.sharding.Shards() / smallest
}

func ringsPerShard(sch *Schedule) int { return max(len(sch.rings)/sch.Shards(), 1) }

// siteScratch returns the scratch space of a plan that follows sites. A gateway receives from its own site and from
// another one, either of which may be far ahead. It must therefore be able to hold all chunks of its shards.
func siteScratch(sch *Schedule) Scratch {
	_, largest := sizeRange(sch.Hosts)
	shardsPerRank := sch.mostShardsPerRank()
	chunksPerShard := len(sch.rings[0]) * ringsPerShard(sch)

	// At each level, a rank receives from one neighbor, which can be a different host for each chunk.
	peers := 0
	for _, at := range sch.paths.places {
		lanes := (chunksPerShard + at.period - 1) / at.period
		peers = max(peers, len(at.levels)*lanes)
	}
	return Scratch{Chunks: shardsPerRank * chunksPerShard, Peers: largest + shardsPerRank*peers}
}
