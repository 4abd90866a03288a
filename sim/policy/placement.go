package policy

import (
	"cmp"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// BestFit picks the node with the fewest free GPUs that fits the job. If no node fits, it fills the
// node with the most free GPUs and repeats for the remaining ranks.
var BestFit = Placement{Name: "best-fit", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	alloc := make([]sim.GPU, 0, c.GPUs)
	for left := c.GPUs; left > 0; left = c.GPUs - len(alloc) {
		best, most := -1, -1
		for n := range v.Cluster().Nodes {
			free := pool.OnNode(n)
			if free == 0 || !c.accepts(v, n) {
				continue
			}
			if free >= left && (best < 0 || free < pool.OnNode(best)) {
				best = n
			}
			if most < 0 || free > pool.OnNode(most) {
				most = n
			}
		}
		switch {
		case best >= 0:
			alloc = pool.Pick(alloc, best, left)
		case most >= 0:
			alloc = pool.Pick(alloc, most, pool.OnNode(most))
		default:
			pool.Release(alloc)
			return nil
		}
	}
	return alloc
}}

// accepts reports whether node n has the GPU type that c requires.
func (c *Claim) accepts(v *sim.View, n int) bool {
	return c.Type == "" || v.Cluster().Nodes[n].Type == c.Type
}

// satisfied reports whether a running job's allocation has the size and GPU type that c requires.
func (c *Claim) satisfied(v *sim.View) bool {
	return len(c.Alloc) == c.GPUs && c.accepts(v, v.Cluster().NodeOf(c.Alloc[0]))
}

// takeFrom allocates GPUs for c by cycling through nodes and taking at most perNode GPUs per visit.
// It returns nil if the nodes have too few.
func takeFrom(v *sim.View, pool *sim.Pool, c Claim, nodes []int, perNode int) []sim.GPU {
	alloc := make([]sim.GPU, 0, c.GPUs)
	for len(alloc) < c.GPUs {
		before := len(alloc)
		for _, n := range nodes {
			if c.accepts(v, n) {
				alloc = pool.Pick(alloc, n, min(c.GPUs-len(alloc), pool.OnNode(n), perNode))
			}
		}
		if len(alloc) == before {
			pool.Release(alloc)
			return nil
		}
	}
	return alloc
}

func nodeIndexes(v *sim.View) []int {
	nodes := make([]int, len(v.Cluster().Nodes))
	for n := range nodes {
		nodes[n] = n
	}
	return nodes
}

// nodesByFree returns node indexes sorted by free GPUs, ascending if sign is 1 and descending if it
// is -1.
func nodesByFree(v *sim.View, pool *sim.Pool, sign int) []int {
	nodes := nodeIndexes(v)
	slices.SortStableFunc(nodes, func(a, b int) int { return sign * cmp.Compare(pool.OnNode(a), pool.OnNode(b)) })
	return nodes
}

const unlimited = 1 << 30

// FirstFree takes the lowest-numbered free GPUs.
var FirstFree = Placement{Name: "first-free", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodeIndexes(v), unlimited)
}}

// Spread assigns ranks to nodes round-robin, starting with the node that has the most free GPUs.
var Spread = Placement{Name: "spread", Interleaves: true, Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, -1), 1)
}}

// Pack fills the nodes with the most free GPUs first.
var Pack = Placement{Name: "pack", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, -1), unlimited)
}}

// LeastFragments fills the nodes with the fewest free GPUs first.
var LeastFragments = Placement{Name: "least-fragments", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, 1), unlimited)
}}

// Random assigns each rank to a random node that has a free GPU.
var Random = Placement{Name: "random", Interleaves: true, Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	nodes := nodeIndexes(v)
	alloc := make([]sim.GPU, 0, c.GPUs)
	for len(alloc) < c.GPUs {
		nodes = slices.DeleteFunc(nodes, func(n int) bool { return pool.OnNode(n) == 0 || !c.accepts(v, n) })
		if len(nodes) == 0 {
			pool.Release(alloc)
			return nil
		}
		alloc = pool.Pick(alloc, nodes[v.Rand().IntN(len(nodes))], 1)
	}
	return alloc
}}

// skewed lists models dominated by one large tensor, which are the most sensitive to placement (J.
// Gu et al., "Tiresias", 2019). Jobs without a model are treated as skewed.
var skewed = map[string]bool{"": true, "vgg11": true, "vgg16": true, "vgg19": true, "alexnet": true}

// Skew uses [BestFit] for models dominated by one large tensor and [LeastFragments] for all others.
var Skew = Placement{Name: "skew", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	if !skewed[c.Model] {
		return LeastFragments.Find(v, pool, c)
	}
	return BestFit.Find(v, pool, c)
}}

// Bandwidth selects nodes like [BestFit]. Within each node, it uses [sim.Node.Links] to pick the
// best-connected free GPUs and their ring order.
var Bandwidth = Placement{Name: "bandwidth", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	alloc := BestFit.Find(v, pool, c)
	pool.Release(alloc)
	for first := 0; first < len(alloc); {
		n := v.Cluster().NodeOf(alloc[first])
		last := first + 1
		for last < len(alloc) && v.Cluster().NodeOf(alloc[last]) == n {
			last++
		}
		if links := v.Cluster().Nodes[n].Links; links != nil && last-first > 1 {
			copy(alloc[first:], bestConnected(v.Cluster(), pool, n, last-first))
		}
		first = last
	}
	pool.Take(alloc)
	return alloc
}}

// bestConnected returns, in ring order, the count free GPUs of a node with the highest total
// pairwise bandwidth. To bound the search, it considers only the first max(count, 16) free GPUs.
func bestConnected(c *sim.Cluster, pool *sim.Pool, node, count int) (alloc []sim.GPU) {
	links, free := c.Nodes[node].Links, pool.Clone().Pick(nil, node, pool.OnNode(node))
	free = free[:min(len(free), max(count, 16))]
	first := c.FirstGPU(node)
	link := func(a, b sim.GPU) float64 { return links[a-first][b-first] }
	most := -1.0
	combinations(free, count, func(set []sim.GPU) {
		sum := 0.0
		for i, a := range set {
			for _, b := range set[:i] {
				sum += link(a, b)
			}
		}
		if sum > most {
			most, alloc = sum, slices.Clone(set)
		}
	})
	return bestRing(alloc, link)
}

// combinations calls f for each subset of all with count elements, in lexicographic order.
func combinations(all []sim.GPU, count int, f func([]sim.GPU)) {
	var choose func(set, rest []sim.GPU)
	choose = func(set, rest []sim.GPU) {
		if len(set) == count {
			f(set)
			return
		}
		for i := 0; i+count-len(set) <= len(rest); i++ {
			choose(append(set, rest[i]), rest[i+1:])
		}
	}
	choose(make([]sim.GPU, 0, count), all)
}

// bestRing returns the order of alloc that maximizes the ring's bottleneck bandwidth. The search is
// exhaustive, so more than eight GPUs are returned unchanged.
func bestRing(alloc []sim.GPU, link func(a, b sim.GPU) float64) []sim.GPU {
	if len(alloc) > 8 {
		return alloc
	}
	best, most := slices.Clone(alloc), -1.0
	var order func(i int, slowest float64)
	order = func(i int, slowest float64) {
		if i == len(alloc) {
			if slowest = min(slowest, link(alloc[i-1], alloc[0])); slowest > most {
				most = slowest
				copy(best, alloc)
			}
			return
		}
		for j := i; j < len(alloc) && slowest > most; j++ {
			alloc[i], alloc[j] = alloc[j], alloc[i]
			order(i+1, min(slowest, link(alloc[i-1], alloc[i])))
			alloc[i], alloc[j] = alloc[j], alloc[i]
		}
	}
	order(1, math.Inf(1))
	return best
}

// Scored returns a filter-and-score placement in the style of kube-scheduler. Each rank goes to the
// first highest-scoring node that has a free GPU and passes filter, which may be nil. taken holds
// the GPUs of the ranks placed so far. Either all ranks are placed or none are.
func Scored(
	name string,
	filter func(v *sim.View, c Claim, node int) bool,
	score func(v *sim.View, pool *sim.Pool, c Claim, taken []sim.GPU, node int) float64,
) Placement {
	return Placement{Name: name, Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
		alloc := make([]sim.GPU, 0, c.GPUs)
		for range c.GPUs {
			best, most := -1, 0.0
			for n := range v.Cluster().Nodes {
				if pool.OnNode(n) == 0 || !c.accepts(v, n) || filter != nil && !filter(v, c, n) {
					continue
				}
				if s := score(v, pool, c, alloc, n); best < 0 || s > most {
					best, most = n, s
				}
			}
			if best < 0 {
				pool.Release(alloc)
				return nil
			}
			alloc = pool.Pick(alloc, best, 1)
		}
		return alloc
	}}
}
