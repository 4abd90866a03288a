package schedule

import "slices"

// The hierarchical algorithms send the minimum number of bytes between hosts. They divide the data
// into as many shards as the largest host has ranks. Each shard has one owner per host, and only its
// owners send it between hosts. On equal hosts they have the same local index, so each shard stays on
// one rail. Every step between hosts has its own messages within the host, so the two kinds of traffic
// overlap.
//
// For two hosts of three and two ranks, the owners are:
//
//	                     shard 0   shard 1   shard 2
//	host with 0, 1, 2    0         1         2
//	host with 3, 4       3         4         3

// hierarchicalSteps implements AllReduce as a ReduceScatter followed by an AllGather, each on a ring
// of hosts. Each shard has its own ring, and therefore one chunk per host.
func hierarchicalSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	chunk := func(host, shard int) int { return shard*len(s.Hosts) + host }
	steps := p.appendRingReduce(nil, chunk)
	return p.appendRingGather(steps, chunk)
}

func hierarchicalChunks(s *Shape) int { return s.Shards() * len(s.Hosts) }

// hierarchicalReduceScatterSteps is the first half of hierarchicalSteps. Its chunks are the ranks'
// blocks: shard i consists of the block of the ith rank of each host.
func hierarchicalReduceScatterSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendRingReduce(nil, p.block)
}

// hierarchicalAllGatherSteps is the second half of hierarchicalSteps, also on blocks.
func hierarchicalAllGatherSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendRingGather(nil, p.block)
}

// hierarchicalBroadcastSteps scatters the shards within the root's host and pipelines each along a
// chain of hosts. Each shard is one chunk.
func hierarchicalBroadcastSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	rootHost := positionOf(s.Root, s).host
	hostsVisited := (p.host - rootHost + len(s.Hosts)) % len(s.Hosts)

	var steps []Step
	for shard := range p.shards {
		h := p.hop(shard, hostsVisited)
		if p.host == rootHost && h.owner != s.Root {
			// The root hands the shard to its owner, which does not send it back.
			if r == s.Root {
				steps = append(steps, Step{Send, h.owner, shard, shard + 1})
				continue
			}
			h.from = s.Root
		}
		steps = p.appendForward(steps, h, shard)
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
		h := p.hop(c%p.shards, hostsVisited)
		steps = p.appendReduce(steps, h, c)
	}
	for c := range chunks {
		h := p.hop(c%p.shards, hostsVisited)
		h.from, h.to = h.to, h.from
		steps = p.appendForward(steps, h, c)
	}
	return steps
}

// hierarchicalOrderedChunks gives each shard one chunk per link of the chain. The engine limits the
// data in flight per chunk, so this keeps all links busy during the round trip.
func hierarchicalOrderedChunks(s *Shape) int {
	links := max(len(s.Hosts)-1, 1)
	return s.Shards() * links
}

// A hop is one host's part in the path of a chunk through all hosts.
type hop struct {
	owner    int // on this host
	from, to int // the previous and the next rank on the path, or noRank
}

// hop returns the hop for a chunk of shard that has already visited the given number of hosts.
func (p *hostPosition) hop(shard, visited int) hop {
	h := hop{owner: p.owner(p.host, shard), from: noRank, to: noRank}
	if visited > 0 {
		h.from = p.owner(p.hostAt(-1), shard)
	}
	if visited < len(p.Hosts)-1 {
		h.to = p.owner(p.hostAt(1), shard)
	}
	return h
}

// appendRingReduce appends the steps after which the owner of each shard on each host holds the
// finished chunk(host, shard). A negative chunk does not exist.
func (p *hostPosition) appendRingReduce(steps []Step, chunk func(host, shard int) int) []Step {
	for shard := range p.shards {
		for visited := range len(p.Hosts) {
			// A chunk starts one host after the host that finishes it.
			finisher := p.hostAt(-visited - 1)
			if c := chunk(finisher, shard); c >= 0 {
				steps = p.appendReduce(steps, p.hop(shard, visited), c)
			}
		}
	}
	return steps
}

// appendRingGather appends the steps that distribute each chunk(host, shard) from the shard's owner
// on that host to all ranks. A negative chunk does not exist.
func (p *hostPosition) appendRingGather(steps []Step, chunk func(host, shard int) int) []Step {
	for shard := range p.shards {
		for visited := range len(p.Hosts) {
			origin := p.hostAt(-visited)
			if c := chunk(origin, shard); c >= 0 {
				steps = p.appendForward(steps, p.hop(shard, visited), c)
			}
		}
	}
	return steps
}

// appendReduce appends the steps in which the owner reduces the local inputs into the partial result
// of chunk c, and sends it on or finishes it.
func (p *hostPosition) appendReduce(steps []Step, h hop, c int) []Step {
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

	if h.to == noRank {
		return append(steps, Step{Finish, -1, c, c + 1})
	}
	return append(steps, Step{Send, h.to, c, c + 1})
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
	if h.to != noRank {
		steps = append(steps, Step{Send, h.to, c, c + 1})
	}
	for d := 1; d < len(p.local); d++ {
		peer := p.local[(p.index+d)%len(p.local)]
		if peer != h.from { // in a Broadcast, the chunk may have come from the root on this host
			steps = append(steps, Step{Send, peer, c, c + 1})
		}
	}
	return steps
}

func hierarchicalScratch(s *Shape) Scratch {
	smallest := slices.MinFunc(s.Hosts, func(a, b []int) int { return len(a) - len(b) })
	return HierarchicalScratch(len(s.Hosts), len(smallest), s.Shards())
}

// HierarchicalScratch returns the scratch space of a hierarchical reduction, given the number of
// hosts and the number of ranks on the smallest and the largest one.
//
// On equal hosts each rank is part of one ring, in which some rank can always make progress. A rank
// that is part of several must be able to hold all their chunks, or one ring could starve another.
func HierarchicalScratch(hosts, smallest, largest int) Scratch {
	if smallest == largest {
		return Scratch{Chunks: 2, Peers: largest}
	}
	rings := (largest + smallest - 1) / smallest // the most shards that one rank owns
	return Scratch{Chunks: hosts * rings, Peers: 2 * largest}
}
