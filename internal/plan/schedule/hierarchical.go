package schedule

import "slices"

// The hierarchical algorithms send the minimum number of bytes between hosts. They divide the data
// into as many shards as the largest host has ranks. Each shard has one owner per host, and only its
// owners send it between hosts. On equal hosts they have the same local index, so each shard stays on
// one rail. Every step between hosts has its own messages within the host, so the two kinds of traffic
// overlap.

// hierarchicalSteps implements AllReduce as a ReduceScatter followed by an AllGather, each on a ring
// of hosts.
func hierarchicalSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	chunk := func(host, shard int) int { return shard*len(s.Hosts) + host }
	return p.appendRingGather(p.appendRingReduce(nil, chunk), chunk)
}

func hierarchicalChunks(s *Shape) int { return s.Shards() * len(s.Hosts) }

func hierarchicalReduceScatterSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendRingReduce(nil, p.block)
}

func hierarchicalAllGatherSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendRingGather(nil, p.block)
}

// hierarchicalBroadcastSteps scatters the shards within the root's host and pipelines each along a
// chain of hosts.
func hierarchicalBroadcastSteps(r int, s *Shape) (steps []Step) {
	p := positionOf(r, s)
	distance := p.hostAt(-positionOf(s.Root, s).host)
	for shard := range p.shards {
		h := p.hop(shard, distance)
		if distance == 0 && h.owner != s.Root {
			h.from = s.Root
		}
		if r == s.Root && r != h.owner {
			steps = append(steps, Step{Send, h.owner, shard, shard + 1})
		} else {
			steps = p.appendForward(steps, h, shard)
		}
	}
	return steps
}

// hierarchicalOrderedSteps implements AllReduce from left to right in rank order. Partial results
// travel along a chain of hosts, whose ranks must be consecutive. Results return in the opposite
// direction, so that later partial results never queue behind them. With two hosts the buffer
// crosses the link once in each direction, which is optimal. With more, an inner host sends it twice.
func hierarchicalOrderedSteps(r int, s *Shape) (steps []Step) {
	p, chunks := positionOf(r, s), hierarchicalOrderedChunks(s)
	for c := range chunks {
		steps = p.appendReduce(steps, p.hop(c%p.shards, p.host), c)
	}
	for c := range chunks {
		h := p.hop(c%p.shards, p.host)
		h.from, h.to = h.to, h.from
		steps = p.appendForward(steps, h, c)
	}
	return steps
}

// hierarchicalOrderedChunks gives each shard one chunk per link of the chain. The engine limits the
// data in flight per chunk, so this keeps all links busy during the round trip.
func hierarchicalOrderedChunks(s *Shape) int { return s.Shards() * max(len(s.Hosts)-1, 1) }

// A hop is one host's part in the path of a chunk through all hosts.
type hop struct {
	owner    int // on this host
	from, to int // the previous and the next rank on the path, or -1
}

// hop returns the hop for a chunk of shard that has already visited the given number of hosts.
func (p *hostPosition) hop(shard, visited int) hop {
	h := hop{p.owner(p.host, shard), -1, -1}
	if visited > 0 {
		h.from = p.owner(p.hostAt(-1), shard)
	}
	if visited < len(p.Hosts)-1 {
		h.to = p.owner(p.hostAt(1), shard)
	}
	return h
}

// appendRingReduce appends the steps after which the owner of each shard on each host holds the
// finished chunk(host, shard).
func (p *hostPosition) appendRingReduce(steps []Step, chunk func(host, shard int) int) []Step {
	for shard := range p.shards {
		for i := range p.Hosts {
			if c := chunk(p.hostAt(-i-1), shard); c >= 0 {
				steps = p.appendReduce(steps, p.hop(shard, i), c)
			}
		}
	}
	return steps
}

// appendRingGather appends the steps that distribute each chunk(host, shard) from the shard's owner
// on that host to all ranks.
func (p *hostPosition) appendRingGather(steps []Step, chunk func(host, shard int) int) []Step {
	for shard := range p.shards {
		for i := range p.Hosts {
			if c := chunk(p.hostAt(-i), shard); c >= 0 {
				steps = p.appendForward(steps, p.hop(shard, i), c)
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
	inputs := p.local
	if h.from >= 0 {
		inputs = append([]int{h.from}, inputs...)
	}
	if len(inputs) > 1 {
		steps = appendRecvReduce(steps, p.rank, inputs, c)
	}
	if h.to < 0 {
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
	if h.from >= 0 {
		steps = append(steps, Step{Recv, h.from, c, c + 1})
	}
	if h.to >= 0 {
		steps = append(steps, Step{Send, h.to, c, c + 1})
	}
	for d := 1; d < len(p.local); d++ {
		if peer := p.local[(p.index+d)%len(p.local)]; peer != h.from {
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
	return Scratch{Chunks: hosts * ((largest + smallest - 1) / smallest), Peers: 2 * largest}
}
