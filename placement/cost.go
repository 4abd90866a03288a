package placement

import (
	"math"
	"slices"
)

// Placement is the node of each rank, as an index of [Topology.Nodes].
type Placement []int

// AllReduce predicts how many seconds an AllReduce of that many bytes takes on a ring that visits the ranks in that
// order; nil is by rank. See the package comment.
func (t *Topology) AllReduce(p Placement, order []int, bytes float64) float64 {
	return t.NewTraffic().AllReduce(p, order, bytes, 0)
}

// Traffic is the rings of jobs that run side by side: how many of their edges leave and enter the domains of each level. One goroutine
// at a time uses it.
type Traffic struct {
	t        *Topology
	all, own edgeCounts // of all rings in millionths, and of the one at hand
}

// edgeCounts are numbers by direction, level and domain: what leaves the domains within a level, and what enters them.
type edgeCounts [2][][]int64

// NewTraffic is a cluster without jobs.
func (t *Topology) NewTraffic() *Traffic {
	x := &Traffic{t: t}
	for _, e := range []*edgeCounts{&x.all, &x.own} {
		for direction := range e {
			e[direction] = make([][]int64, len(t.levels))
			for level := 1; level < len(t.levels); level++ {
				e[direction][level] = make([]int64, t.counts[level-1])
			}
		}
	}
	return x
}

// Add counts the ring of a job that communicates for that share of its time, from 0 to 1. A negative share takes the ring away.
func (x *Traffic) Add(p Placement, order []int, share float64) {
	x.count(&x.all, p, order, int64(math.Round(share*1e6)))
}

func (x *Traffic) count(e *edgeCounts, p Placement, order []int, weight int64) {
	if len(p) < 2 {
		return
	}
	for i := range p {
		u, v := p.at(order, i), p.at(order, i+1)
		for level := x.t.sharedLevel(u, v); level > 0; level-- {
			e[0][level][x.t.domains[level-1][u]] += weight
			e[1][level][x.t.domains[level-1][v]] += weight
		}
	}
}

// at is the node of the rank at a position of the ring.
func (p Placement) at(order []int, position int) int {
	if position %= len(p); order != nil {
		position = order[position]
	}
	return p[position]
}

// AllReduce is [Topology.AllReduce] beside the other jobs' rings. share is what the ring itself was added with; 0: it was not.
func (x *Traffic) AllReduce(p Placement, order []int, bytes, share float64) float64 {
	ranks := len(p)
	if ranks < 2 {
		return 0
	}
	x.count(&x.own, p, order, 1)
	ownWeight := int64(math.Round(share * 1e6))
	chunk, slowest := bytes/float64(ranks), 0.0
	for i := range ranks {
		u, v := p.at(order, i), p.at(order, i+1)
		level := x.t.sharedLevel(u, v)
		if level == 0 {
			slowest = max(slowest, x.t.levels[0].seconds(chunk))
		}
		for ; level > 0; level-- {
			sharing := 0.0
			for direction, node := range [2]int{u, v} {
				domain := x.t.domains[level-1][node]
				own := x.own[direction][level][domain]
				others := float64(x.all[direction][level][domain]-own*ownWeight) / 1e6
				if level == 1 {
					nics := x.t.nics(node)
					sharing = max(sharing, math.Ceil(float64(own)/nics)+others/nics)
				} else {
					sharing = max(sharing, float64(own)+others)
				}
			}
			slowest = max(slowest, x.t.levels[level].seconds(sharing*chunk))
		}
	}
	x.count(&x.own, p, order, -1)
	return float64(2*(ranks-1)) * slowest
}

func (t *Topology) nics(node int) float64 { return float64(max(t.nodes[node].NICs, 1)) }

// sharedLevel is the innermost level at which two nodes share a domain.
func (t *Topology) sharedLevel(u, v int) int {
	level := 0
	for t.domains[level][u] != t.domains[level][v] {
		level++
	}
	return level
}

// DomainLoad is how many ranks the domain with most has at that level, and the most that come before a rank of another domain, in rank
// order: they share its way out.
func (t *Topology) DomainLoad(p Placement, level int) (ranks, leaving int) {
	in, out := map[int32]int{}, map[int32]int{}
	for i, n := range p {
		d := t.domains[level][n]
		in[d]++
		ranks = max(ranks, in[d])
		if t.domains[level][p[(i+1)%len(p)]] != d {
			out[d]++
			leaving = max(leaving, out[d])
		}
	}
	return ranks, leaving
}

// CommonLevel is the innermost level at which all ranks share a domain, as an index of Levels.
func (t *Topology) CommonLevel(p Placement) int {
	level := 0
	for _, n := range p {
		level = max(level, t.sharedLevel(p[0], n))
	}
	return level
}

// Uplinks numbers the ways out of domains, and into them, that the ring passes: rings with a way in common share it. Ascending, and below
// the number of domains of all levels.
func (t *Topology) Uplinks(p Placement, order []int) (uplinks []int) {
	for i := range p {
		u, v := p.at(order, i), p.at(order, i+1)
		first := 0
		for level := range t.sharedLevel(u, v) {
			uplinks = append(uplinks, first+int(t.domains[level][u]), first+int(t.domains[level][v]))
			first += t.counts[level]
		}
	}
	slices.Sort(uplinks)
	return slices.Compact(uplinks)
}

// MinAllReduce is how many seconds an AllReduce takes in the smallest domain that could hold so many ranks if the cluster were empty.
func (t *Topology) MinAllReduce(ranks int, bytes float64) float64 {
	for level, slots := range t.maxSlots {
		if slots >= ranks {
			return t.idealAllReduce(level, ranks, bytes)
		}
	}
	return t.idealAllReduce(len(t.levels)-1, ranks, bytes)
}

// idealAllReduce is what AllReduce takes among ranks that fill domains of one level, on the best ring.
func (t *Topology) idealAllReduce(level, ranks int, bytes float64) float64 {
	if ranks < 2 {
		return 0
	}
	slowest := 0.0
	for l := range level + 1 {
		slowest = max(slowest, t.levels[l].seconds(bytes/float64(ranks)))
	}
	return float64(2*(ranks-1)) * slowest
}
