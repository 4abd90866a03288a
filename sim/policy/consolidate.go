package policy

import (
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

// Consolidate is like [BestFit], but starts a job only on the fewest nodes that could hold it.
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

// FewestRacks returns a placement like [ConsolidateRacks] in which a job also waits for as few racks as it
// would need on the idle cluster. Once it has been submitted for as long as patience, which may be
// [sim.Never], it takes any racks in the next pass. A rack is the innermost domain that contains nodes.
func FewestRacks(patience sim.Time) Placement {
	find := func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
		alloc := ConsolidateRacks.Find(v, pool, c)
		if v.Now()-c.Submit >= patience {
			return alloc
		}

		racks := racksSpanned(v, alloc)
		if racks > 1 && racks > fewestRacks(v, c) {
			pool.Release(alloc)
			v.Explain(c.JobState, "waiting for a placement in fewer racks")
			return waitForBetter()
		}
		return alloc
	}

	name := "fewest-racks"
	if patience != sim.Never {
		name += "-" + strings.Replace(patience.String(), "h0m0s", "h", 1) // "2h" instead of "2h0m0s"
	}
	return Placement{Name: name, Find: find}
}

// racksSpanned returns the number of racks of an allocation.
func racksSpanned(v *sim.View, alloc []sim.GPU) int {
	return countRacks(v, nodesOf(v.Cluster().CountByNode(alloc)))
}

func nodesOf(counts []sim.NodeCount) []int {
	nodes := make([]int, len(counts))
	for i, count := range counts {
		nodes[i] = count.Node
	}
	return nodes
}

// countRacks returns the number of racks that contain nodes.
func countRacks(v *sim.View, nodes []int) int {
	var racks []string
	for _, n := range nodes {
		if rack := v.Cluster().Nodes[n].Location; !slices.Contains(racks, rack) {
			racks = append(racks, rack)
		}
	}
	return len(racks)
}

// fewestRacks returns the number of racks that [ConsolidateRacks] would give c if no other job were
// running. A smaller number might need more nodes, and so never be granted. c must fit.
func fewestRacks(v *sim.View, c Claim) int {
	first := candidates(v, c, idleGPUs(v, c))[0] // the node of each rank
	return countRacks(v, first)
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
		idle := min(v.NodeGPUs(n), v.Cluster().Nodes[n].MaxRanks(c.Job))
		if c.perNode > 0 {
			return c.share(idle)
		}
		return idle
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
