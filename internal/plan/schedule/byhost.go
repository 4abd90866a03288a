package schedule

// byHostSteps implements AllReduce on a ring of hosts like hierarchicalSteps, but computes the same bits as
// hostPairwiseSteps. Suppose that p is the partial result of the earlier hosts, and a and b are the inputs of
// this host. hierarchicalSteps computes (p+a)+b. This algorithm computes p+(a+b), which takes a second pass
// over the chunk.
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
		steps = p.appendHopByHost(steps, v.hop, v.number, v.holder)
	}
	return steps
}

// appendHopByHost is like appendCollect.
func (p *hostPosition) appendHopByHost(steps []Step, h hop, c, destination int) []Step {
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
	return p.appendHandOver(steps, h.owner, destination, c)
}

// ringByHost returns the algorithm for one of the step functions in this file. A host can reduce its own inputs
// for all chunks without waiting for another host, so it needs the same scratch space as a mesh of hosts.
func ringByHost(version int, steps func(rank int, s *Shape) []Step, chunks func(s *Shape) int) algorithm {
	return algorithm{version: version, steps: steps, chunks: chunks, prepare: checkHosts, partial: true, scratch: hostMeshScratch}
}
