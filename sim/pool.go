package sim

import (
	"math/bits"
	"slices"
)

// Pool is a set of free GPUs, together with the CPUs and memory left on their nodes. Schedulers
// plan allocations on the copy returned by [View.Free].
type Pool struct {
	cluster *Cluster
	free    []uint64    // by node; bit i is set if the node's GPU i is free
	total   int         // number of free GPUs
	held    []Resources // reserved along with each GPU; empty if no node limits CPUs or memory
	job     *Job        // see For; nil if only GPUs need to be counted
}

// newPool returns a pool in which all GPUs of c are free.
func newPool(c *Cluster) *Pool {
	p := &Pool{cluster: c, free: make([]uint64, len(c.Nodes)), total: c.GPUs()}
	for n := range c.Nodes {
		p.free[n] = 1<<c.Nodes[n].GPUs - 1 // for 64 GPUs, this is 0 - 1, which wraps around to all ones
	}

	limitsResources := func(n Node) bool { return n.CPUs > 0 || n.MemoryGB > 0 }
	if slices.ContainsFunc(c.Nodes, limitsResources) {
		p.held = make([]Resources, c.GPUs())
	}
	return p
}

// set makes p a copy of from.
func (p *Pool) set(from *Pool) {
	p.cluster = from.cluster
	p.total = from.total
	p.job = from.job
	p.free = append(p.free[:0], from.free...)
	p.held = append(p.held[:0], from.held...)
}

// Clone returns an independent copy of p.
func (p *Pool) Clone() *Pool {
	c := &Pool{}
	c.set(p)
	return c
}

// For selects the job to be placed and returns p. Until the next call, OnNode, Usable and Fits
// count only GPUs that j can use, given its GPU types and the CPUs and memory left, and Pick and
// Take reserve j's CPUs and memory. If j is nil, as it is initially, only GPUs are counted.
func (p *Pool) For(j *Job) *Pool {
	p.job = nil
	if j != nil && p.Constrains(j) {
		p.job = j
	}
	return p
}

// Constrains reports whether CPUs, memory or GPU types can keep j from using a free GPU.
func (p *Pool) Constrains(j *Job) bool {
	if j.Speeds != nil {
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
		return bits.OnesCount64(p.free[node])
	}
	return p.usableOn(node)
}

// usableOn is the slow path of OnNode, which placements call for every node.
func (p *Pool) usableOn(node int) int {
	if p.free[node] == 0 {
		return 0
	}
	freeGPUs := bits.OnesCount64(p.free[node])
	ranksThatFit := p.cluster.Nodes[node].ranksWithin(p.job, p.unreserved(node))
	return min(freeGPUs, ranksThatFit)
}

// unreserved returns the CPUs and memory left on a node.
func (p *Pool) unreserved(node int) Resources {
	left := p.cluster.Nodes[node].Capacity()
	if len(p.held) == 0 {
		return left
	}
	first, end := p.cluster.first[node], p.cluster.first[node+1]
	for _, r := range p.held[first:end] {
		left.CPUs -= r.CPUs
		left.MemoryGB -= r.MemoryGB
	}
	return left
}

// locate returns g's node and the mask of g in that node's bitmap.
func (p *Pool) locate(g GPU) (node int32, mask uint64) {
	node = p.cluster.node[g]
	return node, 1 << (g - p.cluster.first[node])
}

// Contains reports whether g is free.
func (p *Pool) Contains(g GPU) bool {
	node, mask := p.locate(g)
	return p.free[node]&mask != 0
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
	for range n {
		lowestFree := p.cluster.first[node] + GPU(bits.TrailingZeros64(p.free[node]))
		p.Take([]GPU{lowestFree})
		gpus = append(gpus, lowestFree)
	}
	return gpus
}

// Take removes gpus from the pool. All of them must be free.
func (p *Pool) Take(gpus []GPU) {
	for _, g := range gpus {
		node, mask := p.locate(g)
		p.free[node] &^= mask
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
		node, mask := p.locate(g)
		p.free[node] |= mask
		p.hold(g, Resources{})
	}
	p.total += len(gpus)
}

// hold sets the resources reserved along with g.
func (p *Pool) hold(g GPU, r Resources) {
	if len(p.held) > 0 {
		p.held[g] = r
	}
}
