package schedule

// byHostSteps is a ring of hosts like hierarchicalSteps, whose results have the same bits as those of
// hostPairwiseSteps. For that, an owner reduces the inputs of its host before it adds the partial result of the
// earlier hosts, which takes a second pass over the chunk.
func byHostSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	rings := p.shardRings()
	steps := p.appendReduceByHost(nil, rings)
	return p.appendRingGather(steps, rings)
}

func byHostReduceScatterSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendReduceByHost(nil, p.blockRings())
}

// appendReduceByHost is like appendRingReduce.
func (p *hostPosition) appendReduceByHost(steps []Step, rings []hostRing) []Step {
	for _, ring := range rings {
		for visited := range len(p.Hosts) {
			finisher := p.hostAt(-visited - 1)
			if c := ring.chunks[finisher]; c.holder != noRank {
				steps = p.appendHopByHost(steps, p.hop(ring.shard, visited), c)
			}
		}
	}
	return steps
}

// appendHopByHost is like appendCollect.
func (p *hostPosition) appendHopByHost(steps []Step, h hop, chunk ringChunk) []Step {
	c := chunk.number
	steps = p.appendPartial(steps, hop{owner: h.owner, from: noRank}, c)

	isOwner := p.rank == h.owner
	if isOwner && h.from != noRank {
		steps = append(steps, Step{RecvReduce, h.from, c, c + 1})
	}

	switch {
	case isOwner && h.to != nil:
		return append(steps, Step{Send, h.to[0], c, c + 1})
	case h.to != nil:
		return steps
	case isOwner:
		steps = append(steps, Step{Finish, -1, c, c + 1})
	}
	return p.appendHandOver(steps, h.owner, chunk.holder, c)
}

// ringByHost returns a reduction of this file. As in a mesh of hosts, the local reductions wait for no other host.
func ringByHost(steps func(rank int, s *Shape) []Step, chunks func(s *Shape) int) algorithm {
	return algorithm{version: 1, steps: steps, chunks: chunks, prepare: checkHosts, partial: true, scratch: hostMeshScratch}
}
