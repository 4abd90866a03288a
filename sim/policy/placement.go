package policy

import (
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// BestFit picks the node with the fewest free GPUs that fits the job. If no node fits, it fills the
// node with the most free GPUs and repeats for the remaining ranks.
var BestFit = Placement{Name: "best-fit", Find: findBestFit}

func findBestFit(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	alloc := make([]sim.GPU, 0, c.GPUs)
	for len(alloc) < c.GPUs {
		missing := c.GPUs - len(alloc)
		node := bestFitNode(v, pool, c, missing)
		if node == noNode {
			pool.Release(alloc)
			return nil
		}
		alloc = pool.Pick(alloc, node, min(missing, pool.OnNode(node)))
	}
	return alloc
}

// noNode is the result of a search for a node that finds none.
const noNode = -1

// bestFitNode returns the node with the fewest free GPUs that has the given number or, failing that,
// the node with the most. Ties go to the first node.
func bestFitNode(v *sim.View, pool *sim.Pool, c Claim, gpus int) int {
	tightest := noNode
	emptiest := noNode
	for n := range v.Cluster().Nodes {
		free := pool.OnNode(n)
		if free == 0 || !c.accepts(v, n) {
			continue
		}
		if free >= gpus && (tightest == noNode || free < pool.OnNode(tightest)) {
			tightest = n
		}
		if emptiest == noNode || free > pool.OnNode(emptiest) {
			emptiest = n
		}
	}

	if tightest != noNode {
		return tightest
	}
	return emptiest
}

// takeFrom allocates GPUs for c by cycling through nodes and taking at most perVisit GPUs at a time.
// It returns nil if the nodes have too few.
func takeFrom(v *sim.View, pool *sim.Pool, c Claim, nodes []int, perVisit int) []sim.GPU {
	alloc := make([]sim.GPU, 0, c.GPUs)
	for len(alloc) < c.GPUs {
		before := len(alloc)
		for _, n := range nodes {
			if c.accepts(v, n) {
				missing := c.GPUs - len(alloc)
				alloc = pool.Pick(alloc, n, min(missing, pool.OnNode(n), perVisit))
			}
		}

		if exhausted := len(alloc) == before; exhausted {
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

// nodesByFree returns node indexes sorted by their number of free GPUs.
func nodesByFree(v *sim.View, pool *sim.Pool, dir direction) []int {
	nodes := nodeIndexes(v)
	slices.SortStableFunc(nodes, func(a, b int) int {
		return dir.compare(pool.OnNode(a), pool.OnNode(b))
	})
	return nodes
}

// unlimited is a GPU count that exceeds that of any cluster.
const unlimited = 1 << 30

// FirstFree takes the lowest-numbered free GPUs.
var FirstFree = Placement{Name: "first-free", Find: findFirstFree}

func findFirstFree(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodeIndexes(v), unlimited)
}

// Spread assigns ranks to nodes round-robin, starting with the node that has the most free GPUs.
var Spread = Placement{Name: "spread", Find: findSpread}

func findSpread(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, descending), 1)
}

// Pack fills the nodes with the most free GPUs first.
var Pack = Placement{Name: "pack", Find: findPacked}

func findPacked(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, descending), unlimited)
}

// LeastFragments fills the nodes with the fewest free GPUs first.
var LeastFragments = Placement{Name: "least-fragments", Find: findLeastFragments}

func findLeastFragments(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	return takeFrom(v, pool, c, nodesByFree(v, pool, ascending), unlimited)
}

// Random assigns each rank to a random node that has a free GPU.
var Random = Placement{Name: "random", Find: findRandom}

func findRandom(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	unusable := func(n int) bool {
		return pool.OnNode(n) == 0 || !c.accepts(v, n)
	}

	nodes := nodeIndexes(v)
	alloc := make([]sim.GPU, 0, c.GPUs)
	for len(alloc) < c.GPUs {
		nodes = slices.DeleteFunc(nodes, unusable)
		if len(nodes) == 0 {
			pool.Release(alloc)
			return nil
		}
		node := nodes[v.Rand().IntN(len(nodes))]
		alloc = pool.Pick(alloc, node, 1)
	}
	return alloc
}

// skewed lists models dominated by one large tensor, which are the most sensitive to placement (J.
// Gu et al., "Tiresias", 2019). Jobs without a model are treated as skewed.
var skewed = map[string]bool{"": true, "vgg11": true, "vgg16": true, "vgg19": true, "alexnet": true}

// Skew uses [BestFit] for models dominated by one large tensor and [LeastFragments] for all others.
var Skew = Placement{Name: "skew", Find: findBySkew}

func findBySkew(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	if skewed[c.Model] {
		return BestFit.Find(v, pool, c)
	}
	return LeastFragments.Find(v, pool, c)
}

// Bandwidth selects nodes like [BestFit]. Within each node, it uses [sim.Node.Links] to pick the
// best-connected free GPUs and their ring order.
var Bandwidth = Placement{Name: "bandwidth", Find: findBestConnected}

func findBestConnected(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	cluster := v.Cluster()
	alloc := BestFit.Find(v, pool, c)
	pool.Release(alloc) // so that all free GPUs of its nodes are candidates

	// Replace the GPUs of each run of ranks, alloc[lo:hi], that shares a node.
	lo := 0
	for lo < len(alloc) {
		node := cluster.NodeOf(alloc[lo])
		hi := lo + 1
		for hi < len(alloc) && cluster.NodeOf(alloc[hi]) == node {
			hi++
		}
		if ranks := hi - lo; ranks > 1 && cluster.Nodes[node].Links != nil {
			copy(alloc[lo:], pool.BestConnected(node, ranks))
		}
		lo = hi
	}

	pool.Take(alloc)
	return alloc
}

// Scored returns a filter-and-score placement in the style of kube-scheduler. Each rank goes to the
// first highest-scoring node that has a free GPU and passes filter, which may be nil. taken holds
// the GPUs of the ranks placed so far. Either all ranks are placed or none are.
func Scored(
	name string,
	filter func(v *sim.View, c Claim, node int) bool,
	score func(v *sim.View, pool *sim.Pool, c Claim, taken []sim.GPU, node int) float64,
) Placement {
	bestNode := func(v *sim.View, pool *sim.Pool, c Claim, taken []sim.GPU) int {
		best := noNode
		bestScore := 0.0
		for n := range v.Cluster().Nodes {
			if pool.OnNode(n) == 0 || !c.accepts(v, n) {
				continue
			}
			if filter != nil && !filter(v, c, n) {
				continue
			}
			nodeScore := score(v, pool, c, taken, n)
			if best == noNode || nodeScore > bestScore {
				best = n
				bestScore = nodeScore
			}
		}
		return best
	}

	find := func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
		alloc := make([]sim.GPU, 0, c.GPUs)
		for range c.GPUs {
			node := bestNode(v, pool, c, alloc)
			if node == noNode {
				pool.Release(alloc)
				return nil
			}
			alloc = pool.Pick(alloc, node, 1)
		}
		return alloc
	}
	return Placement{Name: name, Find: find}
}
