package policy

import (
	"cmp"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// BestFit takes the node with the fewest free GPUs that has enough; if none has, those with the most, and for the rest again the tightest.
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

// accepts says that node n has the GPUs that the claim wants.
func (c *Claim) accepts(v *sim.View, n int) bool {
	return c.Type == "" || v.Cluster().Nodes[n].Type == c.Type
}

// satisfied says that the GPUs that a job has are what the claim wants.
func (c *Claim) satisfied(v *sim.View) bool {
	return len(c.Alloc) == c.GPUs && c.accepts(v, v.Cluster().NodeOf(c.Alloc[0]))
}

// takeFrom takes free GPUs of nodes in an order.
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

// nodeIndexes lists the nodes.
func nodeIndexes(v *sim.View) []int {
	nodes := make([]int, len(v.Cluster().Nodes))
	for n := range nodes {
		nodes[n] = n
	}
	return nodes
}

// nodesByFree lists the nodes by how many GPUs are free.
func nodesByFree(v *sim.View, pool *sim.Pool, sign int) []int {
	nodes := nodeIndexes(v)
	slices.SortStableFunc(nodes, func(a, b int) int { return sign * cmp.Compare(pool.OnNode(a), pool.OnNode(b)) })
	return nodes
}

const unlimited = 1 << 30

// FirstFree takes free GPUs as they come.
var FirstFree = Placement{Name: "first-free", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodeIndexes(v), unlimited)
}}

// Spread takes one GPU of each node, the emptiest first, as kube-scheduler does unless it is told otherwise.
var Spread = Placement{Name: "spread", Interleaves: true, Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, -1), 1)
}}

// Pack fills the emptiest nodes first.
var Pack = Placement{Name: "pack", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, -1), unlimited)
}}

// LeastFragments fills the fullest nodes first.
var LeastFragments = Placement{Name: "least-fragments", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, 1), unlimited)
}}

// Random takes any free GPUs.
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

// skewed are models with most of their size in one tensor, which suffer most from other nodes: J. Gu and others, "Tiresias", 2019. So are those
// of which nothing is known.
var skewed = map[string]bool{"": true, "vgg11": true, "vgg16": true, "vgg19": true, "alexnet": true}

// Skew keeps jobs on one node whose models have most of their size in one tensor, and lets others fill gaps.
var Skew = Placement{Name: "skew", Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	if !skewed[c.Model] {
		return LeastFragments.Find(v, pool, c)
	}
	return BestFit.Find(v, pool, c)
}}

// Bandwidth is BestFit, and takes on each node those free GPUs with the fastest links among them, in the order of the fastest ring.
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

// bestConnected finds count free GPUs of a node with the most bandwidth between them, the first of equals, and orders them so that the slowest link of
// their ring is as fast as it can be. Of more than 16 free ones it looks at the first, as there are too many ways to choose.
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

// combinations calls f with each way to choose count of all, in lexical order.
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

// bestRing orders GPUs so that the slowest link is the fastest possible: it tries all orders of up to eight.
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
