package schedule

// byHostSteps is a ring of hosts like hierarchicalSteps, whose results have the same bits as those of
// hostPairwiseSteps. For that, an owner reduces the inputs of its host before it adds the partial result of the
// earlier hosts, which takes a second pass over the chunk.
func byHostSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	steps := p.appendReduceByHost(nil)
	return p.appendRingGather(steps)
}

func byHostReduceScatterSteps(r int, s *Shape) []Step {
	p := positionOf(r, s)
	return p.appendReduceByHost(nil)
}

// appendReduceByHost is like appendRingReduce.
func (p *hostPosition) appendReduceByHost(steps []Step) []Step {
	for _, v := range p.reductionVisits() {
		steps = p.appendHopByHost(steps, v.hop, v.ringChunk)
	}
	return steps
}

// appendHopByHost is like appendCollect.
func (p *hostPosition) appendHopByHost(steps []Step, h hop, chunk ringChunk) []Step {
	c := chunk.number
	steps = p.appendPartial(steps, hop{owner: h.owner}, c)

	isOwner := p.rank == h.owner
	if isOwner && h.from != nil {
		steps = append(steps, Step{RecvReduce, h.from[0], c, c + 1})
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
func ringByHost(version int, steps func(rank int, s *Shape) []Step, chunks func(s *Shape) int) algorithm {
	return algorithm{version: version, steps: steps, chunks: chunks, prepare: checkHosts, partial: true, scratch: hostMeshScratch}
}
