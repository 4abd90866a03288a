package tuner

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Algorithm names. They match the plan names in package schedule.
const (
	Ring                 = "ring"
	Chain                = "chain"
	Flat                 = "flat"
	Pairwise             = "pairwise"
	RecursiveDoubling    = "recursive-doubling"
	HalvingDoubling      = "halving-doubling"
	Direct               = "direct"
	Hierarchical         = "hierarchical"
	HierarchicalSites    = "hierarchical-sites"
	HierarchicalOrdered  = "hierarchical-ordered"
	HierarchicalPairwise = "hierarchical-pairwise"
	HierarchicalFlat     = "hierarchical-flat"
	RecursiveHalving     = "recursive-halving"
	Bruck                = "bruck"
	Binomial             = "binomial"
	ScatterAllGather     = "scatter-allgather"
	DoubleTree           = "double-tree"
)

// An algorithm describes the requirements and the cost of one algorithm.
type algorithm struct {
	name         string
	collectives  []schedule.Collective
	rankOrder    bool                    // reduces left to right in rank order
	sharedMemory bool                    // requires shared memory within each host
	multiHost    bool                    // requires more than one host, and divides the data into shards
	logarithmic  bool                    // sends many blocks to each of log P peers, which suits only small calls
	mesh         bool                    // requires a connection between every pair of ranks
	hostMesh     bool                    // connects every pair of hosts
	cost         func(e *estimate) int64 // nanoseconds
}

// algorithms lists all algorithms. If estimates are equal, the earlier entry wins.
var algorithms = []algorithm{
	{
		name:         Direct,
		collectives:  schedule.Collectives(),
		rankOrder:    true,
		sharedMemory: true,
		cost:         (*estimate).direct,
	},
	{
		name:        Flat,
		collectives: schedule.Collectives(),
		rankOrder:   true,
		mesh:        true,
		cost:        (*estimate).flat,
	},
	{
		name: Pairwise,
		collectives: []schedule.Collective{
			schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce, schedule.AllGather, schedule.AllToAll,
		},
		rankOrder: true,
		mesh:      true,
		cost:      (*estimate).pairwise,
	},
	{
		name:        HierarchicalSites,
		collectives: []schedule.Collective{schedule.AllReduce, schedule.AllGather, schedule.ReduceScatter},
		multiHost:   true,
		cost:        (*estimate).hierarchical,
	},
	{
		name: Hierarchical,
		collectives: []schedule.Collective{
			schedule.AllReduce, schedule.AllGather, schedule.Broadcast, schedule.ReduceScatter, schedule.Reduce,
		},
		multiHost: true,
		cost:      (*estimate).hierarchical,
	},
	{
		name:         HierarchicalOrdered,
		collectives:  []schedule.Collective{schedule.AllReduce},
		rankOrder:    true,
		sharedMemory: true,
		multiHost:    true,
		cost:         (*estimate).hierarchical,
	},
	{
		name:        Bruck,
		collectives: []schedule.Collective{schedule.AllToAll},
		logarithmic: true,
		cost:        (*estimate).bruckAllToAll,
	},
	{
		name:        RecursiveHalving,
		collectives: []schedule.Collective{schedule.ReduceScatter},
		logarithmic: true,
		cost:        (*estimate).recursiveHalving,
	},
	{
		name:        RecursiveDoubling,
		collectives: []schedule.Collective{schedule.AllReduce},
		cost:        (*estimate).recursiveDoubling,
	},
	{
		name:        HalvingDoubling,
		collectives: []schedule.Collective{schedule.AllReduce},
		cost:        (*estimate).halvingDoubling,
	},
	{
		name:        Ring,
		collectives: []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce, schedule.AllGather},
		cost:        (*estimate).ring,
	},
	{
		name:        DoubleTree,
		collectives: []schedule.Collective{schedule.AllReduce, schedule.Broadcast},
		cost:        (*estimate).doubleTree,
	},
	{
		name:        Binomial,
		collectives: []schedule.Collective{schedule.Broadcast, schedule.Gather, schedule.Scatter, schedule.Reduce},
		cost:        (*estimate).binomial,
	},
	{
		name:        ScatterAllGather,
		collectives: []schedule.Collective{schedule.Broadcast},
		mesh:        true,
		cost:        (*estimate).scatterAllGather,
	},
	{
		name:        Chain,
		collectives: []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce, schedule.Scan},
		rankOrder:   true,
		cost:        (*estimate).chain,
	},
	{
		name: HierarchicalPairwise,
		collectives: []schedule.Collective{
			schedule.AllReduce, schedule.AllGather, schedule.Broadcast, schedule.ReduceScatter, schedule.Reduce,
		},
		multiHost: true,
		hostMesh:  true,
		cost:      (*estimate).hierarchicalPairwise,
	},
	{
		name:        HierarchicalFlat,
		collectives: []schedule.Collective{schedule.AllReduce, schedule.Broadcast, schedule.Reduce},
		multiHost:   true,
		hostMesh:    true,
		cost:        (*estimate).hierarchicalFlat,
	},
}

// indexOf returns the index of the named entry of algorithms, or -1.
func indexOf(name string) int {
	return slices.IndexFunc(algorithms, func(a algorithm) bool { return a.name == name })
}

// Algorithms returns the sorted names of all algorithms.
func Algorithms() []string { return namesFor(schedule.Collectives()...) }

// AlgorithmsFor returns the sorted names of the algorithms that implement c.
func AlgorithmsFor(c schedule.Collective) []string { return namesFor(c) }

// SingleHostAlgorithms returns the names of the algorithms that can run on one host.
func SingleHostAlgorithms() []string {
	var names []string
	for _, a := range algorithms {
		if !a.multiHost {
			names = append(names, a.name)
		}
	}
	return names
}

// namesFor returns the sorted names of the algorithms that implement any of the collectives.
func namesFor(collectives ...schedule.Collective) []string {
	var names []string
	for _, a := range algorithms {
		if slices.ContainsFunc(collectives, a.implements) {
			names = append(names, a.name)
		}
	}
	slices.Sort(names)
	return names
}

func (a *algorithm) implements(c schedule.Collective) bool { return slices.Contains(a.collectives, c) }

// withinHost reports whether a runs in the shared memory of a single host.
func (a *algorithm) withinHost() bool { return a.sharedMemory && !a.multiHost }

// followsRing reports whether a sends only between neighboring hosts.
func (a *algorithm) followsRing() bool {
	return a.isRing() || a.name == Chain || a.name == HierarchicalOrdered || a.name == HierarchicalSites
}

// isRing reports whether a is the ring of ranks or that of hosts.
func (a *algorithm) isRing() bool { return a.name == Ring || a.name == Hierarchical }

// exclusionReason returns why a cannot be used for q, or "" if it can. The reason is a phrase that continues a
// sentence after the algorithm's name, such as "requires more than one host".
func (a *algorithm) exclusionReason(p *Profile, q *Query) string {
	spansHosts := len(q.Hosts) > 1
	needsEqualBlocks := a.logarithmic || (q.Collective.HasPairBlocks() && a.name != Pairwise && a.name != Direct)
	switch {
	case !a.implements(q.Collective):
		return "is not implemented for " + q.Collective.String()
	case a.sharedMemory && !q.Shared:
		return "requires ranks that share memory"
	case a.withinHost() && spansHosts:
		return "requires all ranks to be on one host"
	case a.multiHost && !spansHosts:
		return "requires more than one host"
	case q.Uneven && needsEqualBlocks:
		return "does not support per-rank counts"
	case a.name == Direct && q.converts() && schedule.SendsPartialResults(q.Collective, q.plan(a.name), q.Ranks):
		return "cannot pass on partial results that are scaled or wider than the elements"
	case a.exceedsMeshLimit(q):
		return fmt.Sprintf("requires a full mesh of connections, which is limited to %d ranks", program.MaxMeshRanks)
	}

	if a.logarithmic {
		if reason := a.logarithmicExclusion(q); reason != "" {
			return reason
		}
	}
	if a.multiHost {
		if reason := a.hierarchicalExclusion(q); reason != "" {
			return reason
		}
	}
	return a.orderExclusion(q)
}

// exceedsMeshLimit reports whether a would connect every pair of ranks in a group that is too large.
// AllToAll is exempt, because it has no other algorithm for large blocks.
func (a *algorithm) exceedsMeshLimit(q *Query) bool {
	if !a.mesh || q.Collective.HasPairBlocks() || q.Ranks <= program.MaxMeshRanks {
		return false
	}
	avoidsMesh := a.name == Flat && q.allowsBruck()
	return !avoidsMesh
}

// maxInterleavedRanks limits the logarithmic algorithms if ranks that share memory are not consecutive.
//
// In each round, a rank sends up to half of the blocks before it receives any, but shared memory buffers only
// 64 messages per pair of ranks. If the senders of a round formed a cycle within one host, and all their
// buffers were full, they would deadlock. That cannot happen if each host has consecutive ranks. A cycle then
// spans at least half of all ranks, so it fits within one host only in a group that is too small to fill the
// buffers.
const maxInterleavedRanks = 64

// logarithmicExclusion is the part of exclusionReason that concerns the logarithmic algorithms. They must run
// as a program.Sequence, in which the blocks for a remote peer share a message.
func (a *algorithm) logarithmicExclusion(q *Query) string {
	interleaved := q.Shared && !q.HostsConsecutive
	switch {
	case q.wireBytes(a.name) > program.MaxSmall:
		return fmt.Sprintf("is limited to %d bytes", program.MaxSmall)
	case interleaved && q.Ranks > maxInterleavedRanks:
		return fmt.Sprintf("requires consecutive ranks on each host in a group of more than %d", maxInterleavedRanks)
	}
	return ""
}

// maxHierarchicalLocal limits the ranks per host of the hierarchical algorithms, which keeps their
// connections and scratch memory bounded.
const maxHierarchicalLocal = 64

// hierarchicalExclusion is the part of exclusionReason that concerns the hosts of a hierarchical
// algorithm.
func (a *algorithm) hierarchicalExclusion(q *Query) string {
	oneRankPerHost := len(q.Hosts) == q.Ranks
	requested := q.Algorithm == a.name
	switch {
	case a.name == HierarchicalOrdered && !q.HostsConsecutive:
		return "requires consecutive ranks on each host"
	case slices.Max(q.Hosts) > maxHierarchicalLocal:
		return fmt.Sprintf("is limited to %d ranks per host", maxHierarchicalLocal)
	case a.name == HierarchicalSites:
		return sitesExclusion(q)
	case a.hostMesh && q.meshOwners() > program.MaxMeshRanks:
		return fmt.Sprintf("is limited to %d hosts, or fewer if their sizes differ", program.MaxMeshRanks)
	case a.hostMesh && q.Path.Distance == OneMachine && !requested:
		return "has no advantage within one machine"
	case a.hostMesh && q.Bytes <= maxScalarsBytes && !requested: // its rivals run as steps, which take less CPU time
		return fmt.Sprintf("has no advantage for up to %d bytes", maxScalarsBytes)
	case oneRankPerHost && !a.suitsOneRankPerHost(q) && !requested:
		return "has no advantage with one rank per host"
	}
	return ""
}

// suitsOneRankPerHost reports whether the hierarchical algorithm a offers anything if each host has one rank. Most
// then have the same plan as Ring, Pairwise or Flat. But only Hierarchical has a chain that starts or ends at any
// root, and only HierarchicalPairwise an exchange in which the root sends or receives a single copy of the buffer.
func (a *algorithm) suitsOneRankPerHost(q *Query) bool {
	switch {
	case !q.Collective.Rooted():
		return false
	case q.Collective.Reduces():
		// HierarchicalFlat counts too, because it has the bits of the other two. A small call is left to the
		// algorithms that run as steps.
		return q.Ranks > 2 && q.Bytes > program.MaxSmall
	}
	return a.name != HierarchicalFlat
}

// orderExclusion is the part of exclusionReason that concerns the reduction order.
func (a *algorithm) orderExclusion(q *Query) string {
	if a.rankOrder || !q.Collective.Reduces() || q.Ranks == 1 {
		return ""
	}
	if !q.Commutative {
		return "cannot reduce in rank order, which a non-commutative operator requires"
	}
	if q.RankOrder && q.Ranks > 2 { // two operands that commute have only one result
		return "cannot reduce in rank order"
	}
	return ""
}
