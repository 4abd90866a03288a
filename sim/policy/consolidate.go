package policy

import (
	"slices"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

// Consolidate is like [BestFit], but starts a job only on the fewest nodes that could hold it. It is
// the usual baseline for placement policies.
var Consolidate = Placement{Name: "consolidate", Find: findConsolidated}

func findConsolidated(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	alloc := BestFit.Find(v, pool, c)

	// If the job does not fit, alloc is nil and spans no nodes. One node cannot be improved on.
	nodes := nodesSpanned(v, alloc)
	if nodes > 1 && nodes > fewestNodes(v, c) {
		pool.Release(alloc)
		v.Explain(c.JobState, "waiting for a placement on fewer nodes")
		return waitForBetter()
	}
	return alloc
}

// ConsolidateRacks is like [Consolidate], but takes the nodes from the smallest topology domain that
// has enough of them. It knows the topology, but nothing about a job's traffic.
var ConsolidateRacks = Placement{Name: "consolidate-racks", Find: findConsolidatedInRacks}

func findConsolidatedInRacks(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	alloc := Consolidate.Find(v, pool, c)
	nodes := nodesSpanned(v, alloc)
	if nodes < 2 { // the job fits on one node, has to wait or does not fit
		return alloc
	}

	// Exchange alloc for the first candidate with equally few nodes, if there is one.
	pool.Release(alloc)
	for _, candidate := range candidates(v, c, freeGPUs(v, pool, c)) {
		if countNodes(candidate) == nodes {
			return pick(pool, candidate)
		}
	}
	pool.Take(alloc)
	return alloc
}

// nodesSpanned returns the number of nodes of an allocation.
func nodesSpanned(v *sim.View, alloc []sim.GPU) int {
	return len(v.Cluster().CountByNode(alloc))
}

// fewestNodes returns the number of nodes that c would need if no other job were running.
func fewestNodes(v *sim.View, c Claim) int {
	sizes := idleGPUs(v, c)
	slices.Sort(sizes)

	nodes := 0
	missing := c.GPUs
	for _, size := range slices.Backward(sizes) {
		if missing <= 0 {
			break
		}
		missing -= size
		nodes++
	}
	return nodes
}

// idleGPUs returns the number of GPUs that c could use on each node if no other job were running.
func idleGPUs(v *sim.View, c Claim) []int {
	return byNode(v, c, func(n int) int {
		return min(v.NodeGPUs(n), v.Cluster().Nodes[n].MaxRanks(c.Job))
	})
}

// freeGPUs returns the number of GPUs in pool that c can use on each node.
func freeGPUs(v *sim.View, pool *sim.Pool, c Claim) []int {
	return byNode(v, c, pool.OnNode)
}

// byNode returns count(n) for each node that c accepts, and 0 for the others.
func byNode(v *sim.View, c Claim, count func(node int) int) []int {
	counts := make([]int, len(v.Cluster().Nodes))
	for n := range counts {
		if c.accepts(v, n) {
			counts[n] = count(n)
		}
	}
	return counts
}

// candidates returns the result of [placement.Candidates], or nil if c does not fit.
func candidates(v *sim.View, c Claim, free []int) []placement.Placement {
	all, _ := placement.Candidates(v.Cluster().Topology, free, &placement.Job{Ranks: c.GPUs})
	return all
}

// countNodes returns the number of nodes of a candidate, in which each node's ranks are adjacent.
func countNodes(p placement.Placement) int {
	nodes := slices.Compact(slices.Clone(p))
	return len(nodes)
}

// pick removes one GPU for each rank of p from the pool.
func pick(pool *sim.Pool, p placement.Placement) []sim.GPU {
	alloc := make([]sim.GPU, 0, len(p))
	for _, n := range p {
		alloc = pool.Pick(alloc, n, 1)
	}
	return alloc
}
