package sim

import "slices"

// Pool is a set of free GPUs, together with the CPUs and memory left on their nodes. Schedulers
// plan allocations on the copy returned by [View.Free].
type Pool struct {
	cluster  *Cluster
	taken    []uint64    // bit g%64 of element g/64 is set if GPU g is not free
	free     []int32     // number of free GPUs by node
	total    int         // number of free GPUs
	held     []Resources // reserved along with each GPU; empty if no node limits CPUs or memory
	reserved []Resources // the sum of held on each node; empty if held is
	job      *Job        // see For; nil if only GPUs need to be counted
}

// newPool returns a pool in which all GPUs of c are free.
func newPool(c *Cluster) *Pool {
	p := &Pool{
		cluster: c,
		taken:   make([]uint64, c.GPUs()/64+1),
		free:    make([]int32, len(c.Nodes)),
		total:   c.GPUs(),
	}
	for n := range c.Nodes {
		p.free[n] = int32(c.Nodes[n].GPUs)
	}

	limitsResources := func(n Node) bool { return n.CPUs > 0 || n.MemoryGB > 0 }
	if slices.ContainsFunc(c.Nodes, limitsResources) {
		p.held = make([]Resources, c.GPUs())
		p.reserved = make([]Resources, len(c.Nodes))
	}
	return p
}

// set makes p a copy of from.
func (p *Pool) set(from *Pool) {
	p.cluster = from.cluster
	p.total = from.total
	p.job = from.job
	p.taken = append(p.taken[:0], from.taken...)
	p.free = append(p.free[:0], from.free...)
	p.held = append(p.held[:0], from.held...)
	p.reserved = append(p.reserved[:0], from.reserved...)
}

// Clone returns an independent copy of p.
func (p *Pool) Clone() *Pool {
	c := &Pool{}
	c.set(p)
	return c
}

// For selects the job to be placed and returns p. Until the next call, OnNode, Usable and Fits
// count only GPUs that j can use, given its nodes, its GPU types and the CPUs and memory left, and Pick and
// Take reserve j's CPUs and memory. If j is nil, as it is initially, only GPUs are counted.
func (p *Pool) For(j *Job) *Pool {
	p.job = nil
	if j != nil && p.Constrains(j) {
		p.job = j
	}
	return p
}

// Constrains reports whether CPUs, memory, GPU types or allowed nodes can keep j from using a free GPU.
func (p *Pool) Constrains(j *Job) bool {
	if j.Speeds != nil || j.AllowedNodes != nil {
		return true
	}
	return len(p.held) > 0 && (j.CPUs > 0 || j.MemoryGB > 0)
}

// Total returns the number of free GPUs, whether or not the selected job can use them.
func (p *Pool) Total() int { return p.total }

// Usable returns the number of free GPUs that the selected job can use.
func (p *Pool) Usable() (gpus int) {
	if p.job == nil {
		return p.total
	}
	for n := range p.free {
		gpus += p.OnNode(n)
	}
	return gpus
}

// OnNode returns the number of free GPUs on a node that the selected job can use.
func (p *Pool) OnNode(node int) int {
	if p.job == nil {
		return int(p.free[node])
	}
	return p.usableOn(node)
}

// usableOn is the slow path of OnNode, which placements call for every node.
func (p *Pool) usableOn(node int) int {
	if p.free[node] == 0 {
		return 0
	}
	freeGPUs := int(p.free[node])
	ranksThatFit := p.cluster.Nodes[node].ranksWithin(p.job, p.unreserved(node))
	return min(freeGPUs, ranksThatFit)
}

// unreserved returns the CPUs and memory left on a node.
func (p *Pool) unreserved(node int) Resources {
	left := p.cluster.Nodes[node].Capacity()
	if len(p.held) == 0 {
		return left
	}
	left.CPUs -= p.reserved[node].CPUs
	left.MemoryGB -= p.reserved[node].MemoryGB
	return left
}

// locate returns the element of p.taken that holds g's bit, and the mask of that bit.
func (p *Pool) locate(g GPU) (word *uint64, mask uint64) {
	return &p.taken[uint32(g)/64], 1 << (uint32(g) % 64)
}

// Contains reports whether g is free.
func (p *Pool) Contains(g GPU) bool {
	word, mask := p.locate(g)
	return *word&mask == 0
}

// Fits reports whether the selected job can take gpus.
func (p *Pool) Fits(gpus []GPU) bool {
	for _, g := range gpus {
		if !p.Contains(g) {
			return false
		}
	}
	for _, wanted := range p.cluster.CountByNode(gpus) {
		if p.OnNode(wanted.Node) < wanted.GPUs {
			return false
		}
	}
	return true
}

// Pick removes a node's n lowest-numbered free GPUs from the pool and appends them to gpus. n must
// not exceed OnNode(node).
func (p *Pool) Pick(gpus []GPU, node, n int) []GPU {
	g := p.cluster.first[node]
	for range n {
		for !p.Contains(g) {
			g++
		}
		p.Take([]GPU{g})
		gpus = append(gpus, g)
	}
	return gpus
}

// Take removes gpus from the pool. All of them must be free.
func (p *Pool) Take(gpus []GPU) {
	for _, g := range gpus {
		word, mask := p.locate(g)
		*word |= mask
		node := p.cluster.node[g]
		p.free[node]--
		if p.job != nil {
			p.hold(g, p.cluster.Nodes[node].Request(p.job))
		}
	}
	p.total -= len(gpus)
}

// Release returns gpus, and the CPUs and memory reserved with them, to the pool. None of them may
// already be free.
func (p *Pool) Release(gpus []GPU) {
	for _, g := range gpus {
		word, mask := p.locate(g)
		*word &^= mask
		p.free[p.cluster.node[g]]++
		p.hold(g, Resources{})
	}
	p.total += len(gpus)
}

// hold sets the resources reserved along with g.
func (p *Pool) hold(g GPU, r Resources) {
	if len(p.held) == 0 {
		return
	}

	node := p.cluster.node[g]
	sum := &p.reserved[node]
	sum.CPUs += r.CPUs - p.held[g].CPUs
	sum.MemoryGB += r.MemoryGB - p.held[g].MemoryGB
	p.held[g] = r

	// Rounding errors would otherwise accumulate over a whole simulation.
	isIdle := int(p.free[node]) == p.cluster.Nodes[node].GPUs
	if isIdle {
		*sum = Resources{}
	}
}
