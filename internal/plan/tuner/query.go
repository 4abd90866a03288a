package tuner

import (
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A Query describes a collective and the group that runs it.
type Query struct {
	Collective schedule.Collective
	// Bytes is the total size of the data. For collectives with per-rank blocks, it includes all
	// blocks.
	Bytes int
	// PartialBytes is the total size in the accumulator type if that is wider than the element
	// type, and otherwise 0. It applies to algorithms that send partial results.
	PartialBytes int
	// Prescaled reports whether the inputs are scaled first. PartialBytes then applies to all algorithms.
	Prescaled bool
	// Root is the root of a rooted collective.
	Root int
	// Ranks is the world size.
	Ranks int
	// Hosts holds the number of ranks on each host.
	Hosts []int
	// CPUs holds the number of online CPUs of each host, including those that its ranks may not use. The choice of
	// an algorithm affects results, so it must not depend on CPU binding. If CPUs is nil, each rank is assumed to
	// have a CPU.
	CPUs []int
	// HostsConsecutive reports whether the ranks of every host are consecutive.
	HostsConsecutive bool
	// NICs holds each rank's RDMA NIC. If it is nil, each host has one NIC and uses TCP.
	NICs []NIC
	// Path describes a TCP network. It is used if the profile has the default costs for the network.
	Path Path
	// Tiers describes the measured links between the ranks, NICs first, or is nil if they are unknown.
	Tiers []Tier
	// Uplinks describes the racks and higher levels. It is used if Tiers is nil.
	Uplinks []Uplink
	// Locations is as for [Uplinks], or nil. It shows which hosts are on one node, and is used if Tiers and NICs are nil.
	Locations []string
	// Network is the result of [Profile.NewNetwork]. If it is nil, each host has consecutive ranks.
	Network *Network
	// Sends, if not nil, speeds up queries about many groups of the same size.
	Sends *SendCache
	// Shared reports whether the ranks of a host share memory.
	Shared bool
	// Uneven reports whether the collective has per-rank counts.
	Uneven bool
	// Commutative is false for an operator whose operands must stay in rank order.
	Commutative bool
	// UserDefined reports whether the operator lacks the name of a built-in one, and so probably has no vector
	// instructions. The name decides, because that is all that the ranks agree on.
	UserDefined bool
	// Exact reports whether the reduction has the same result in any order, as for integers.
	Exact bool
	// RankOrder requires the reduction to run from left to right in rank order.
	RankOrder bool
	// Algorithm is the required algorithm, or Auto or "" for automatic selection.
	Algorithm string
}

// explicit reports whether q requires a specific algorithm.
func (q *Query) explicit() bool { return q.Algorithm != "" && q.Algorithm != Auto }

// meshOwners returns an upper bound on the number of ranks with which one rank has a shard in common, including
// itself. A rank of the smallest host may own several shards, each of which has an owner on every host.
func (q *Query) meshOwners() int { return len(q.Hosts) * (slices.Max(q.Hosts) / slices.Min(q.Hosts)) }

// converts reports whether partial results differ from the inputs in their scale or their type.
func (q *Query) converts() bool { return q.Prescaled || q.PartialBytes > 0 }

// widens reports whether the named algorithm sends elements in a wider type.
func (q *Query) widens(algorithm string) bool {
	if q.PartialBytes <= 0 {
		return false
	}
	return q.Prescaled || schedule.SendsPartialResults(q.Collective, algorithm, q.Ranks)
}

// wireBytes returns the total size of the data at the average width in which the named algorithm
// sends it.
func (q *Query) wireBytes(algorithm string) int64 {
	if !q.widens(algorithm) {
		return int64(q.Bytes)
	}

	// Most AllReduce algorithms spend half of their messages on results, which are not widened.
	sendsResults := algorithm != Direct && algorithm != Flat && algorithm != RecursiveDoubling && algorithm != HierarchicalFlat
	if q.Collective.ReplicatesReduction() && sendsResults {
		return int64(q.Bytes+q.PartialBytes) / 2
	}
	return int64(q.PartialBytes)
}

// maxOneHopBytes decides how a reduction within a host runs. If the inputs of a rank's peers have at most this
// many bytes in all, each rank reads and reduces all of them. That is faster than dividing the work, which
// takes a second exchange for the results.
// A user-defined operator takes several times as long, so dividing its work pays sooner.
const (
	maxOneHopBytes       = 48 << 10
	maxUserDefinedOneHop = 4 << 10
)

// plan returns the name of the plan with which the named algorithm runs q.
func (q *Query) plan(algorithm string) string {
	if algorithm == HierarchicalSites {
		return q.sitesPlan()
	}

	hasSeveralHops := q.Collective.Reduces() && !q.Collective.HasBlocks()
	if algorithm != Direct || !hasSeveralHops {
		return algorithm
	}

	// In a Reduce or Scan on two ranks, only one rank needs the other's input. The fewest bytes are copied if that
	// rank reduces the whole buffer.
	isOneWay := q.Ranks == 2 && !q.Collective.ReplicatesReduction()

	// If the ranks take turns on the CPUs, a second exchange costs each of them a context switch.
	savesSwitch := q.CPUs != nil && q.Ranks > q.CPUs[0] && q.Bytes <= program.MaxSmall

	limit := maxOneHopBytes
	if q.UserDefined {
		limit = maxUserDefinedOneHop
	}
	if q.Bytes*(q.Ranks-1) <= limit || isOneWay || savesSwitch {
		return "direct-flat"
	}
	return algorithm
}

// usesBruck reports whether the flat algorithm runs q as a Bruck allgather if link connects the hosts.
func (q *Query) usesBruck(link Link) bool {
	return q.allowsBruck() && !q.prefersMesh(link)
}

// prefersMesh reports whether sending a message to every peer is at least 1.5 times as fast as the rounds of a
// Bruck allgather. A smaller gain would not justify a connection to every peer.
func (q *Query) prefersMesh(link Link) bool {
	if len(q.Hosts) <= 1 || q.Ranks > program.MaxMeshRanks {
		return false
	}
	participants := q.Ranks
	if q.Shared {
		participants = len(q.Hosts)
	}

	mesh := link.LatencyNS + 2*int64(q.Ranks-1)*link.MessageNS
	bruck := rounds(int64(participants)) * (link.LatencyNS + 2*link.MessageNS)
	return mesh+mesh/2 < bruck
}

// allowsBruck reports whether q is within the limits of a Bruck allgather.
func (q *Query) allowsBruck() bool {
	inputSize := q.Bytes
	if q.Prescaled {
		inputSize = max(inputSize, q.PartialBytes)
	}
	if q.Collective.ReplicatesBlocks() {
		inputSize /= q.Ranks
	}
	return program.UsesBruck(q.Collective, q.Ranks, inputSize, q.Uneven)
}

// SizeClass rounds a size up to four significant bits, which adds at most an eighth. The planner
// selects one algorithm for all sizes in a class.
func SizeClass(bytes int) int {
	const significantBits = 4
	step := 1 << max(bits.Len(uint(bytes))-significantBits, 0)
	return (bytes + step - 1) &^ (step - 1)
}
