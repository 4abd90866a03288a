package tuner

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Algorithm names. They match the plan names in package schedule.
const (
	Ring                = "ring"
	Chain               = "chain"
	Flat                = "flat"
	Pairwise            = "pairwise"
	RecursiveDoubling   = "recursive-doubling"
	HalvingDoubling     = "halving-doubling"
	Direct              = "direct"
	Hierarchical        = "hierarchical"
	HierarchicalOrdered = "hierarchical-ordered"
	Binomial            = "binomial"
	ScatterAllGather    = "scatter-allgather"
	DoubleTree          = "double-tree"
)

// An algorithm describes the requirements and the cost of one algorithm.
type algorithm struct {
	name         string
	collectives  []schedule.Collective
	rankOrder    bool                    // reduces left to right in rank order
	sharedMemory bool                    // requires shared memory within each host
	multiHost    bool                    // is hierarchical and requires more than one host
	mesh         bool                    // requires a connection between every pair of ranks
	cost         func(e *estimate) int64 // nanoseconds
}

var (
	reductions    = []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce}
	allReduce     = []schedule.Collective{schedule.AllReduce}
	broadcast     = []schedule.Collective{schedule.Broadcast}
	allToAll      = []schedule.Collective{schedule.AllToAll}
	scan          = []schedule.Collective{schedule.Scan}
	allGather     = []schedule.Collective{schedule.AllGather}
	gatherScatter = []schedule.Collective{schedule.Gather, schedule.Scatter}
)

// algorithms lists all algorithms. If estimates are equal, the earlier entry wins.
var algorithms = []algorithm{
	{name: Direct, collectives: slices.Concat(reductions, allGather, broadcast, gatherScatter, allToAll),
		rankOrder: true, sharedMemory: true, cost: (*estimate).direct},
	{name: Flat, collectives: schedule.Collectives(), rankOrder: true, mesh: true, cost: (*estimate).flat},
	{name: Pairwise, collectives: slices.Concat(reductions, allGather, allToAll),
		rankOrder: true, mesh: true, cost: (*estimate).pairwise},
	{name: Hierarchical, collectives: slices.Concat(allReduce, allGather, broadcast, []schedule.Collective{schedule.ReduceScatter}),
		multiHost: true, cost: (*estimate).hierarchical},
	{name: HierarchicalOrdered, collectives: allReduce,
		rankOrder: true, sharedMemory: true, multiHost: true, cost: (*estimate).hierarchical},
	{name: RecursiveDoubling, collectives: allReduce, cost: (*estimate).recursiveDoubling},
	{name: HalvingDoubling, collectives: allReduce, cost: (*estimate).halvingDoubling},
	{name: Ring, collectives: slices.Concat(reductions, allGather), cost: (*estimate).ring},
	{name: DoubleTree, collectives: slices.Concat(allReduce, broadcast), cost: (*estimate).doubleTree},
	{name: Binomial, collectives: slices.Concat(broadcast, gatherScatter, []schedule.Collective{schedule.Reduce}),
		cost: (*estimate).binomial},
	{name: ScatterAllGather, collectives: broadcast, mesh: true, cost: (*estimate).scatterAllGather},
	{name: Chain, collectives: slices.Concat(reductions, scan), rankOrder: true, cost: (*estimate).chain},
}

// Algorithms returns the sorted names of all algorithms.
func Algorithms() []string { return namesFor(schedule.Collectives()...) }

// SingleHostAlgorithms returns the names of the algorithms that can run on one host.
func SingleHostAlgorithms() (names []string) {
	for _, a := range algorithms {
		if !a.multiHost {
			names = append(names, a.name)
		}
	}
	return names
}

// namesFor returns the sorted names of the algorithms that implement any of the collectives.
func namesFor(collectives ...schedule.Collective) (names []string) {
	for _, a := range algorithms {
		if slices.ContainsFunc(collectives, func(c schedule.Collective) bool { return slices.Contains(a.collectives, c) }) {
			names = append(names, a.name)
		}
	}
	slices.Sort(names)
	return names
}

// exclusionReason returns why a cannot be used for q, as a phrase to follow its name, or "".
func (a *algorithm) exclusionReason(q *Query) string {
	multiHost := len(q.Hosts) > 1
	switch {
	case !slices.Contains(a.collectives, q.Collective):
		return "is not implemented for " + q.Collective.String()
	case a.sharedMemory && !q.Shared:
		return "requires ranks that share memory"
	case a.sharedMemory && !a.multiHost && multiHost:
		return "requires all ranks to be on one host"
	case a.multiHost && !multiHost:
		return "requires more than one host"
	case q.Uneven && q.Collective.HasPairBlocks() && a.name != Pairwise:
		return "does not support per-rank counts"
	case a.mesh && !q.Collective.HasPairBlocks() && q.Ranks > program.MaxMeshRanks && !(a.name == Flat && q.usesBruck()):
		return fmt.Sprintf("requires a full mesh of connections, which is limited to %d ranks", program.MaxMeshRanks)
	case a.name == HierarchicalOrdered && !q.HostsConsecutive:
		return "requires consecutive ranks on each host"
	case a.multiHost && slices.Max(q.Hosts) > maxHierarchicalLocal:
		return fmt.Sprintf("is limited to %d ranks per host", maxHierarchicalLocal)
	case a.multiHost && q.exceedsScratch():
		return "needs too much scratch memory on this many hosts of different sizes"
	case a.multiHost && len(q.Hosts) == q.Ranks && !q.Collective.Rooted() && q.Algorithm != a.name:
		return "has no advantage with one rank per host"
	case a.rankOrder || !q.Collective.Reduces() || q.Ranks == 1:
		return "" // the remaining cases concern the reduction order
	case !q.Commutative:
		return "cannot reduce in rank order, which a non-commutative operator requires"
	case q.RankOrder && q.Ranks > 2:
		return "cannot reduce in rank order"
	}
	return ""
}

// Limits of the hierarchical algorithms, which keep their connections and scratch memory bounded.
const (
	maxHierarchicalLocal  = 64
	maxHierarchicalChunks = 256
)

// exceedsScratch reports whether the partial results of a hierarchical algorithm, which the result
// buffer cannot hold in a ReduceScatter or in a wider type, would need too many slots.
func (q *Query) exceedsScratch() bool {
	return (q.Collective.ReducesBlocks() || q.PartialBytes > 0) &&
		schedule.HierarchicalScratch(len(q.Hosts), slices.Min(q.Hosts), slices.Max(q.Hosts)).Chunks > maxHierarchicalChunks
}
