package schedule

// These hierarchical algorithms apply "pairwise" and "flat" to the owners of each shard, which exchange their
// messages directly instead of passing them around a ring. That takes one or two latencies for any number
// of hosts.
//
// All of them first reduce the inputs within each host, and then the partial results of the hosts. Most add
// these partial results starting with host 0, which in a Reduce is the first of [Shape.ChainOfHosts]. The pairwise
// AllReduce and ReduceScatter instead start with the host after the one that finishes the chunk, as byHostSteps
// does. Do not change these orders: the tuner switches between plans with the same order, and relies on them to
// compute the same bits.

// hostPairwiseSteps implements AllReduce with the chunks and the bytes of hierarchicalSteps.
func hostPairwiseSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	steps := p.appendMeshReduce(nil)
	return p.appendMeshGather(steps)
}

func hostPairwiseReduceScatterSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendMeshReduce(nil)
}

func hostPairwiseAllGatherSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendMeshGather(nil)
}

// relayedChunks returns the number of chunks in a pairwise Broadcast or Reduce. Each shard has one chunk for
// every host except the root's, and that host is the chunk's relay. In a Broadcast, the root's host sends each
// chunk only to its relay, which sends it to the remaining hosts. A Reduce does the reverse. No host thus sends
// or receives more than one copy of the buffer.
func relayedChunks(s *Shape) int { return s.sharding.Shards() * max(len(s.Hosts)-1, 1) }

// relayOf returns the shard of one of the relayedChunks, and the host that relays it.
func (p *hostPosition) relayOf(c, rootHost int) (shard, relay int) {
	return c % p.Shards(), (rootHost + 1 + c/p.Shards()) % len(p.Hosts)
}

// hostPairwiseBroadcastSteps scatters each shard over the other hosts, which then exchange their chunks.
func hostPairwiseBroadcastSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	rootHost := s.hostOf(s.Root)

	var steps []Step
	for c := range relayedChunks(s) {
		shard, relay := p.relayOf(c, rootHost)
		var h hop
		switch p.host {
		case rootHost:
			h = p.hopToward(shard, relay)
		case relay:
			h = p.hopFrom(shard, rootHost)
			h.to = p.otherOwners(shard, rootHost)
		default:
			h = p.hopFrom(shard, relay)
		}
		steps = p.appendSpread(steps, h, c, s.Root)
	}
	return steps
}

// hostPairwiseReduceSteps is the reverse of hostPairwiseBroadcastSteps.
func hostPairwiseReduceSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	rootHost := s.hostOf(s.Root)

	var steps, toRoot []Step
	for c := range relayedChunks(s) {
		shard, relay := p.relayOf(c, rootHost)
		steps = p.appendReduceOn(steps, relay, 0, shard, c)

		rootOwner := p.Owners[rootHost][shard]
		toRoot = p.appendHandOver(toRoot, p.Owners[relay][shard], rootOwner, c)
		toRoot = p.appendHandOver(toRoot, rootOwner, s.Root, c)
	}
	return append(steps, toRoot...)
}

// hostFlatSteps implements AllReduce in one hop between hosts: each owner sends its host's partial result to
// all others. With two hosts, that takes no more bytes than a ring.
func hostFlatSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)

	var steps, results []Step
	for shard, owner := range p.Owners[p.host] {
		steps = p.appendPartial(steps, p.hopFrom(shard, p.host), shard)
		steps = p.appendTotal(steps, 0, shard, shard)
		results = p.appendForward(results, hop{owner: owner}, shard)
	}
	return append(steps, results...)
}

// hostFlatBroadcastSteps sends each shard from the root's host directly to all others.
func hostFlatBroadcastSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	rootHost := s.hostOf(s.Root)

	var steps []Step
	for shard := range p.Shards() {
		steps = p.appendSpread(steps, p.hopFrom(shard, rootHost), shard, s.Root)
	}
	return steps
}

// hostFlatReduceSteps is the reverse of hostFlatBroadcastSteps.
func hostFlatReduceSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	rootHost := s.hostOf(s.Root)

	var steps []Step
	for shard, owner := range p.Owners[rootHost] {
		steps = p.appendReduceOn(steps, rootHost, 0, shard, shard)
		steps = p.appendHandOver(steps, owner, s.Root, shard)
	}
	return steps
}

// appendMeshReduce is like appendRingReduce. Each host starts with its successor to avoid incast.
func (p *hostPosition) appendMeshReduce(steps []Step) []Step {
	for _, ring := range p.rings {
		for d := range len(p.Hosts) {
			finisher := p.hostAt(d + 1)
			if c := ring[finisher]; c.holder != noRank {
				steps = p.appendReduceOn(steps, finisher, finisher+1, c.shard, c.number)
				steps = p.appendHandOver(steps, p.Owners[finisher][c.shard], c.holder, c.number)
			}
		}
	}
	return steps
}

// appendMeshGather is like appendRingGather.
func (p *hostPosition) appendMeshGather(steps []Step) []Step {
	for _, ring := range p.rings {
		for d := range len(p.Hosts) {
			origin := p.hostAt(-d)
			if c := ring[origin]; c.holder != noRank {
				steps = p.appendSpread(steps, p.hopFrom(c.shard, origin), c.number, c.holder)
			}
		}
	}
	return steps
}

// appendReduceOn appends the steps after which chunk c is finished at the owner of its shard on the given host.
// The reduction starts with host first.
func (p *hostPosition) appendReduceOn(steps []Step, host, first, shard, c int) []Step {
	steps = p.appendPartial(steps, p.hopToward(shard, host), c)
	if p.host != host {
		return steps
	}
	return p.appendTotal(steps, first, shard, c)
}

// appendTotal appends the steps in which this host's owner of shard reduces the partial results of all hosts
// for chunk c, starting with that of host first.
func (p *hostPosition) appendTotal(steps []Step, first, shard, c int) []Step {
	if p.rank != p.Owners[p.host][shard] {
		return steps
	}

	owners := make([]int, len(p.Hosts))
	for host := range owners {
		owners[host] = p.Owners[host][shard]
	}
	steps = appendRecvReduce(steps, p.rank, rotated(owners, first), c)
	return append(steps, Step{Finish, -1, c, c + 1})
}

// hopToward returns the hop for a chunk of shard that goes from this host directly to the given one.
func (p *hostPosition) hopToward(shard, host int) hop {
	h := hop{owner: p.Owners[p.host][shard]}
	if p.host != host {
		h.to = p.ownersOn(shard, host)
	}
	return h
}

// hopFrom returns the hop for a chunk of shard that the given host sends directly to all others.
func (p *hostPosition) hopFrom(shard, host int) hop {
	owner := p.Owners[p.host][shard]
	if p.host == host {
		return hop{owner: owner, to: p.otherOwners(shard, host)}
	}
	return hop{owner: owner, from: p.ownersOn(shard, host)}
}

// otherOwners returns the owners of shard, except on this host and on the skipped one.
func (p *hostPosition) otherOwners(shard, skipped int) []int {
	var owners []int
	for d := 1; d < len(p.Hosts); d++ {
		if host := p.hostAt(d); host != skipped {
			owners = append(owners, p.Owners[host][shard])
		}
	}
	return owners
}

// hostMeshReduction returns the algorithm for one of this file's step functions that reduce.
func hostMeshReduction(version int, steps func(rank int, s *Shape) []Step, chunks func(s *Shape) int) algorithm {
	return algorithm{
		version:  version,
		steps:    steps,
		chunks:   chunks,
		prepare:  checkHosts,
		partial:  true,
		hostMesh: true,
		scratch:  hostMeshScratch,
	}
}

// hostMeshScratch returns enough scratch space for a rank to hold all chunks of its shards. The rank can reduce
// the local inputs of every chunk without waiting for another host, so all those partial results may exist at
// once.
func hostMeshScratch(sch *Schedule) Scratch {
	smallest, largest := sizeRange(sch.Hosts)
	owners := len(sch.Hosts) * sch.Shards() / smallest
	return Scratch{Chunks: owners * ringsPerShard(sch), Peers: largest + owners}
}
