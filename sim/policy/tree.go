package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// topologyTree models the choice of nodes in Slurm's topology/tree plugin, with one leaf switch per rack.
// See https://slurm.schedmd.com/topology.html.
var topologyTree = Placement{Name: "topology/tree", Find: findInTree}

func findInTree(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	var offers []offer
	for n := range v.Cluster().Nodes {
		free := pool.OnNode(n)
		share := c.share(free)
		if share > 0 && c.accepts(v, n) {
			offers = append(offers, offer{node: n, free: free, gpus: share})
		}
	}

	var alloc []sim.GPU
	for _, selected := range selectInTree(v.Cluster(), offers, c.GPUs) {
		alloc = pool.Pick(alloc, selected.Node, selected.GPUs)
	}
	return alloc
}

// An offer is a node that a job can use. Of its free GPUs, the job would take at most gpus.
type offer struct{ node, free, gpus int }

// A leaf holds the offers under one leaf switch.
type leaf struct {
	location string
	offers   []offer
	gpus     int // sum over the offers
}

// selectInTree returns the GPUs by node that a job takes from the offers, or nil if they do not suffice.
//
// The job goes to the lowest switch that can hold it. Below that switch, it takes the leaf with the most
// GPUs until one leaf can hold the rest, and then the smallest such leaf.
func selectInTree(cluster *sim.Cluster, offers []offer, gpus int) []sim.NodeCount {
	leaves := leavesOf(cluster, underLowestSwitch(cluster, offers, gpus))

	var selected []sim.NodeCount
	for missing := gpus; missing > 0; {
		if len(leaves) == 0 {
			return nil
		}
		i := nextLeaf(leaves, missing)
		selected = leaves[i].take(selected, missing)
		missing -= leaves[i].gpus // negative if the leaf had more than enough
		leaves = slices.Delete(leaves, i, i+1)
	}
	return selected
}

// underLowestSwitch returns the offers under the lowest switch that has the given number of GPUs. If there
// are several, it takes the one with the fewest. If there is none, it returns all offers.
func underLowestSwitch(cluster *sim.Cluster, offers []offer, gpus int) []offer {
	levels := cluster.Topology.Levels()
	for level := 1; level < len(levels)-1; level++ { // between the node and the cluster
		capacity := make([]int, len(cluster.Nodes)) // by domain
		for _, o := range offers {
			capacity[cluster.Topology.Domain(level, o.node)] += o.gpus
		}

		best := -1
		for domain, offered := range capacity {
			if offered >= gpus && (best < 0 || offered < capacity[best]) {
				best = domain
			}
		}
		if best >= 0 {
			return filter(offers, func(o offer) bool { return cluster.Topology.Domain(level, o.node) == best })
		}
	}
	return offers
}

// leavesOf groups offers by their leaf switch.
func leavesOf(cluster *sim.Cluster, offers []offer) []leaf {
	var leaves []leaf
	for _, o := range offers {
		location := cluster.Nodes[o.node].Location
		i := slices.IndexFunc(leaves, func(l leaf) bool { return l.location == location })
		if i < 0 {
			i = len(leaves)
			leaves = append(leaves, leaf{location: location})
		}
		leaves[i].offers = append(leaves[i].offers, o)
		leaves[i].gpus += o.gpus
	}
	return leaves
}

// nextLeaf returns the index of the smallest leaf that has the missing GPUs, or else of the largest.
func nextLeaf(leaves []leaf, missing int) int {
	largest := 0
	tightest := -1
	for i, l := range leaves {
		if l.gpus > leaves[largest].gpus {
			largest = i
		}
		if l.gpus >= missing && (tightest < 0 || l.gpus < leaves[tightest].gpus) {
			tightest = i
		}
	}

	if tightest >= 0 {
		return tightest
	}
	return largest
}

// take moves up to the given number of GPUs to selected. It prefers few nodes, and then those with few
// free GPUs. Slurm itself takes a leaf's nodes in order, which is the same for jobs that fill their nodes.
func (l *leaf) take(selected []sim.NodeCount, gpus int) []sim.NodeCount {
	for gpus > 0 && len(l.offers) > 0 {
		best := slices.MinFunc(l.offers, func(a, b offer) int {
			mostTaken := descending.compare(min(a.gpus, gpus), min(b.gpus, gpus))
			fewestFree := ascending.compare(a.free, b.free)
			return cmp.Or(mostTaken, fewestFree)
		})
		l.offers = slices.DeleteFunc(l.offers, func(o offer) bool { return o == best })

		taken := min(best.gpus, gpus)
		selected = append(selected, sim.NodeCount{Node: best.node, GPUs: taken})
		gpus -= taken
	}
	return selected
}
