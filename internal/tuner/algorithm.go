package tuner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/internal/schedule"
)

// The algorithms, by the names of their plans in package schedule.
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

// algorithm is what there is to know about one besides its cost.
type algorithm struct {
	name string
	// for these collectives
	collectives []schedule.Collective
	rankOrder   bool // reduces left to right in rank order
	memory      bool // needs ranks of one host to share memory
	hosts       bool // is for several hosts
	mesh        bool // needs every rank connected with every other
	cost        func(e *estimate) int64
}

var (
	addAll = []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce}
	only   = []schedule.Collective{schedule.AllReduce}
	spread = []schedule.Collective{schedule.Broadcast}
	pairs  = []schedule.Collective{schedule.AllToAll}
	scan   = []schedule.Collective{schedule.Scan}
	gather = []schedule.Collective{schedule.AllGather}
	rooted = []schedule.Collective{schedule.Gather, schedule.Scatter}
)

// algorithms is ordered by preference where estimates are equal.
var algorithms = []algorithm{
	{name: Direct, collectives: slices.Concat(addAll, gather, spread, rooted, pairs), rankOrder: true, memory: true, cost: (*estimate).direct},
	{name: Flat, collectives: schedule.Collectives(), rankOrder: true, mesh: true, cost: (*estimate).flat},
	{name: Pairwise, collectives: slices.Concat(addAll, gather, pairs), rankOrder: true, mesh: true, cost: (*estimate).exchange},
	{name: HierarchicalOrdered, collectives: only, rankOrder: true, memory: true, hosts: true, cost: (*estimate).hierarchicalOrdered},
	{name: RecursiveDoubling, collectives: only, cost: (*estimate).doubling},
	{name: HalvingDoubling, collectives: only, cost: (*estimate).halving},
	{name: Hierarchical, collectives: only, memory: true, hosts: true, cost: (*estimate).hierarchical},
	{name: Ring, collectives: slices.Concat(addAll, gather), cost: (*estimate).ring},
	{name: DoubleTree, collectives: slices.Concat(only, spread), cost: (*estimate).trees},
	{name: Binomial, collectives: slices.Concat(spread, rooted, []schedule.Collective{schedule.Reduce}), cost: (*estimate).binomial},
	{name: ScatterAllGather, collectives: spread, mesh: true, cost: (*estimate).scatter},
	{name: Chain, collectives: slices.Concat(addAll, scan), rankOrder: true, cost: (*estimate).chain},
}

// Algorithms returns the sorted names of all algorithms.
func Algorithms() []string { return namesFor(schedule.Collectives()...) }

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

// excluded says in a clause why a cannot be used for q, or "".
func (a *algorithm) excluded(q *Query) string {
	several := len(q.Hosts) > 1
	switch {
	case !slices.Contains(a.collectives, q.Collective):
		return "does not exist for " + q.Collective.String()
	case a.memory && !q.Shared:
		return "needs ranks that share memory"
	case a.memory && a.hosts != several:
		if several {
			return "is for ranks of one host"
		}
		return "is for several hosts"
	case q.Uneven && q.Collective.HasPairBlocks() && a.name != Pairwise:
		return "needs all ranks to know how long all blocks are"
	case a.mesh && !q.Collective.HasPairBlocks() && q.Ranks > program.MaxMeshRanks && !(a.name == Flat && q.passesOn()):
		return "connects every rank with every other, which is done up to 32 ranks"
	case a.name == HierarchicalOrdered && !q.HostsConsecutive:
		return "needs the ranks of each host to follow one another"
	case a.rankOrder || !q.Collective.Reduces() || q.Ranks == 1:
	case !q.Commutative:
		return "cannot reduce in rank order, which a non-commutative operator requires"
	case q.RankOrder && q.Ranks > 2:
		return "cannot reduce in rank order"
	}
	return ""
}
