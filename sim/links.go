package sim

import (
	"math"
	"slices"
)

// LinkBandwidth returns the bandwidth in GB/s of the slowest link in [Node.Links] that connects
// ring neighbors in alloc. It returns +Inf if the ring uses no such link.
func (c *Cluster) LinkBandwidth(alloc []GPU) float64 {
	slowest := math.Inf(1)
	for rank, from := range alloc {
		to := alloc[(rank+1)%len(alloc)]
		node := c.NodeOf(from)
		links := c.Nodes[node].Links
		if links == nil || to == from || c.NodeOf(to) != node {
			continue
		}
		first := c.FirstGPU(node)
		slowest = min(slowest, links[from-first][to-first])
	}
	return slowest
}

// linkModel accounts for [Node.Links] in AllReduce times.
type linkModel struct {
	cluster *Cluster
	best    map[NodeCount]float64 // cached bandwidth of the best ring on an idle node
}

// adjust corrects j's ideal and actual AllReduce times, in seconds, which were computed for
// uniform links. The links alone determine both times for a job on one node. For other jobs, they
// matter only if they are slower than the network.
func (m *linkModel) adjust(j *JobState, ideal, actual float64) (float64, float64) {
	gbPerS := m.cluster.LinkBandwidth(j.Alloc)
	if math.IsInf(gbPerS, 1) {
		return ideal, actual
	}

	overLinks := m.allReduceSeconds(j, gbPerS)
	nodes := m.cluster.CountByNode(j.Alloc)
	if len(nodes) > 1 {
		return ideal, max(actual, overLinks)
	}
	overBestLinks := m.allReduceSeconds(j, m.bestBandwidth(nodes[0]))
	return overBestLinks, overLinks
}

// allReduceSeconds returns the time of j's ring AllReduce if the slowest link has the given bandwidth.
// A ring of n ranks takes 2(n-1) steps, each of which sends 1/n of the array.
func (m *linkModel) allReduceSeconds(j *JobState, gbPerS float64) float64 {
	ranks := float64(len(j.Alloc))
	latency := m.cluster.Topology.Levels()[0].LatencyUS / 1e6
	return 2 * (ranks - 1) * (latency + j.Bytes/ranks/(gbPerS*1e9))
}

// bestBandwidth returns the bandwidth of the best ring of on.GPUs GPUs when on.Node is idle.
func (m *linkModel) bestBandwidth(on NodeCount) float64 {
	if m.best == nil {
		m.best = map[NodeCount]float64{}
	}
	if m.best[on] == 0 {
		alloc := newPool(m.cluster).BestConnected(on.Node, on.GPUs)
		m.best[on] = m.cluster.LinkBandwidth(alloc)
	}
	return m.best[on]
}

// Limits of the exhaustive searches in BestConnected and bestRing.
const (
	maxCandidateGPUs = 16
	maxOrderedGPUs   = 8
)

// BestConnected returns, in ring order, the count free GPUs of a node with the highest total
// pairwise bandwidth. To bound the search, it considers only the first max(count, 16) free GPUs.
// The node must have [Node.Links]. The GPUs remain in the pool.
func (p *Pool) BestConnected(node, count int) (alloc []GPU) {
	scratch := p.Clone().For(nil) // Pick removes the GPUs that it returns
	candidates := scratch.Pick(nil, node, scratch.OnNode(node))
	if limit := max(count, maxCandidateGPUs); len(candidates) > limit {
		candidates = candidates[:limit]
	}

	links := p.cluster.Nodes[node].Links
	first := p.cluster.FirstGPU(node)
	bandwidth := func(a, b GPU) float64 { return links[a-first][b-first] }

	bestTotal := -1.0
	combinations(candidates, count, func(set []GPU) {
		if total := pairwiseTotal(set, bandwidth); total > bestTotal {
			bestTotal = total
			alloc = slices.Clone(set)
		}
	})
	return bestRing(alloc, bandwidth)
}

// pairwiseTotal returns the sum of the bandwidths between all pairs of gpus.
func pairwiseTotal(gpus []GPU, bandwidth func(a, b GPU) float64) float64 {
	total := 0.0
	for i, a := range gpus {
		for _, b := range gpus[:i] {
			total += bandwidth(a, b)
		}
	}
	return total
}

// combinations calls f for each subset of all with count elements, in lexicographic order. The calls
// share one slice, so f must not retain it.
func combinations(all []GPU, count int, f func([]GPU)) {
	// choose completes set in every possible way with elements of rest.
	var choose func(set, rest []GPU)
	choose = func(set, rest []GPU) {
		if len(set) == count {
			f(set)
			return
		}
		missing := count - len(set)
		for i := 0; i+missing <= len(rest); i++ {
			choose(append(set, rest[i]), rest[i+1:])
		}
	}
	choose(make([]GPU, 0, count), all)
}

// bestRing returns the order of alloc that maximizes the ring's bottleneck bandwidth. The search is
// exhaustive, so more than eight GPUs are returned unchanged.
func bestRing(alloc []GPU, bandwidth func(a, b GPU) float64) []GPU {
	if len(alloc) > maxOrderedGPUs {
		return alloc
	}
	best := slices.Clone(alloc)
	bestBottleneck := -1.0

	// permute tries every order of alloc[fixed:]. bottleneck is the slowest link within alloc[:fixed].
	var permute func(fixed int, bottleneck float64)
	permute = func(fixed int, bottleneck float64) {
		if fixed == len(alloc) {
			closingLink := bandwidth(alloc[fixed-1], alloc[0])
			bottleneck = min(bottleneck, closingLink)
			if bottleneck > bestBottleneck {
				bestBottleneck = bottleneck
				copy(best, alloc)
			}
			return
		}

		// More links can only lower the bottleneck, so give up once it cannot beat the best ring.
		for i := fixed; i < len(alloc) && bottleneck > bestBottleneck; i++ {
			alloc[fixed], alloc[i] = alloc[i], alloc[fixed]
			newLink := bandwidth(alloc[fixed-1], alloc[fixed])
			permute(fixed+1, min(bottleneck, newLink))
			alloc[fixed], alloc[i] = alloc[i], alloc[fixed]
		}
	}

	permute(1, math.Inf(1)) // rotations of a ring are equivalent, so the first GPU stays in place
	return best
}
