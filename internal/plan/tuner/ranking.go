package tuner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
)

// A ranking compares the algorithms for one query in several scenarios. There is one scenario for a blocking
// call on each network that the group may be on. An AllReduce has a second scenario for each network, in which
// many calls overlap.
//
// In each scenario, an algorithm's slowdown is its time divided by that of the fastest algorithm. The sum of
// its slowdowns is its regret, and the smallest regret wins. For example, if A takes 1 ms and 30 ms in two
// scenarios, and B takes 2 ms and 10 ms, their regrets are 1+3 and 2+1, so B wins.
type ranking struct {
	q         *Query
	estimates []*estimate // by network, the most typical first
	times     [][]int64   // by entry of algorithms and by scenario; nil for those that do not compete
	fastest   []int64     // by scenario
}

const (
	// Training starts one AllReduce per gradient, and a started call uses the same plan as a blocking one, so the
	// plan should suit both. The ranking assumes that overlappingCalls calls are in flight. They wait for their
	// latencies together, but each needs the link for its own bytes. Calls of up to maxScalarsBytes are assumed to
	// hold losses or counters, for which a program waits, so they have no such scenario.
	overlappingCalls = 1024
	maxScalarsBytes  = 1 << 10
	// maxOverlapSlowdown caps the slowdown that counts in a scenario with overlapping calls. These scenarios can
	// therefore justify making a blocking call at most this many times slower.
	maxOverlapSlowdown = 2

	// maxExhaustiveRanks is the size of the largest group in which every candidate gets a complete estimate. In
	// larger groups, an algorithm that clearly loses gets only a lower bound, which is faster to compute.
	maxExhaustiveRanks = 64
)

func newRanking(p *Profile, q *Query) *ranking {
	links := q.Network.links

	// A large AllToAll is ranked only on the typical network. Another network might favor a plan that connects all
	// pairs of ranks, but the estimates omit the cost of those connections. That cost is too high to pay for a
	// network that is merely possible.
	if q.Collective.HasPairBlocks() && q.Ranks > program.MaxMeshRanks {
		links = links[:1]
	}

	// Flat may send directly to every peer or use a Bruck allgather. Each estimate assumes the form that suits its
	// own link, which Choose would select if the round trips showed that link.
	r := &ranking{q: q, times: make([][]int64, len(algorithms))}
	for _, link := range links {
		r.estimates = append(r.estimates, newEstimate(p, q, link))
	}
	return r
}

// add enters algorithms[i], and returns the time in nanoseconds of a blocking call on the typical network.
func (r *ranking) add(i int) int64 {
	a := &algorithms[i]

	// Counting the traffic takes milliseconds in a large group, so skip it for an algorithm that
	// is behind even at an infinite rate.
	if r.q.Ranks > maxExhaustiveRanks && a.name != r.q.Algorithm {
		lowerBounds := r.timesOf(a, func(*estimate, string) (known, all int64) { return 0, 0 })
		if r.isClearLoser(lowerBounds) {
			return lowerBounds[0]
		}
	}

	times := r.timesOf(a, (*estimate).networkTimes)
	isLeftToRefine := a.name == HierarchicalSites && !r.q.hasMeasuredSites() // see Profile.refine
	if r.yieldsToRingOfHosts(a) || isLeftToRefine {
		return times[0]
	}

	r.times[i] = times
	if r.fastest == nil {
		r.fastest = slices.Clone(times)
	}
	for scenario, ns := range times {
		r.fastest[scenario] = min(r.fastest[scenario], ns)
	}
	return times[0]
}

// timesOf returns the time per call of a in each scenario, starting with the blocking ones.
func (r *ranking) timesOf(a *algorithm, networkTimes func(e *estimate, algorithm string) (known, all int64)) []int64 {
	overlaps := r.q.Collective.ReplicatesReduction() && r.q.Bytes > maxScalarsBytes && len(r.q.Hosts) > 1

	times := make([]int64, len(r.estimates))
	for network, e := range r.estimates {
		knownNS, networkNS := networkTimes(e, a.name)
		blocking := e.cost(a, networkNS)
		times[network] = blocking
		if overlaps {
			// Overlapping calls take as long as their bytes need on the known links. The suspected uplink is left out,
			// because overlap is a guess too, and both guesses together would put even the smallest calls on the ring.
			times = append(times, max(knownNS, blocking/overlappingCalls))
		}
	}
	return times
}

// isClearLoser reports whether times are more than 10% behind in every scenario.
func (r *ranking) isClearLoser(times []int64) bool {
	return slices.EqualFunc(times, r.fastest, func(ns, fastest int64) bool { return ns-ns/10 > fastest })
}

// best returns the index of the best algorithm, or -1 if there is none. If an algorithm for the shared memory
// of a single host is eligible, it wins over all other algorithms, whatever their estimates.
func (r *ranking) best() int {
	if best := r.leastRegret((*algorithm).withinHost); best >= 0 {
		return best
	}
	best := r.leastRegret(func(*algorithm) bool { return true })

	// In a near tie, a ring replaces the winner, unless the winner is already a ring or chain of hosts. With two
	// ranks, a ring has no advantage, because every algorithm then sends to a single neighbor.
	if best >= 0 && r.q.Ranks > 2 && (!algorithms[best].multiHost || algorithms[best].hostMesh) {
		return r.preferRing(best)
	}
	return best
}

// leastRegret returns the index of the best of the wanted algorithms, or -1 if there is none.
func (r *ranking) leastRegret(wanted func(*algorithm) bool) int {
	best := -1
	for i, times := range r.times {
		competes := times != nil && wanted(&algorithms[i])
		if competes && (best < 0 || r.regret(i) < r.regret(best)) {
			best = i
		}
	}
	return best
}

// regret returns the sum of the slowdowns of algorithms[i]. All ranks must compute the same value, even on
// different architectures. The sum must therefore contain no multiplication, which the compiler could fuse with
// an addition on some of them.
func (r *ranking) regret(i int) float64 {
	var sum float64
	for scenario, ns := range r.times[i] {
		slowdown := float64(ns) / float64(max(r.fastest[scenario], 1))
		if overlapping := scenario >= len(r.estimates); overlapping {
			slowdown = min(slowdown, maxOverlapSlowdown)
		}
		sum += slowdown
	}
	return sum
}

// preferRing returns the index of a ring if its estimate on the typical network is within 5% of that of best,
// and best otherwise. The model is no more accurate than that, and it omits what favors a ring: each rank sends
// to a single neighbor, so there is no incast, and little contention in switches that the tuner does not know
// about.
//
// If there are several plausible networks, the ring must also keep its links busy on all of them. If local
// ranks share memory, the ring of hosts is preferred to the ring of ranks, because it keeps their traffic off
// the transport.
func (r *ranking) preferRing(best int) int {
	if uncertain := len(r.estimates) > 1; uncertain && !r.ringIsAlwaysBusy() {
		return best
	}

	limit := tieLimit(r.times[best][0])
	for i := range algorithms {
		if r.competesAsRing(i) && r.times[i][0] <= limit {
			return i
		}
	}
	return best
}

// preferBusyRing is applied after preferRing on a cautious network; see Network.newCautious. It returns the
// index of a ring, whatever its estimate, if two conditions hold. The ring keeps the typical link busy, and it
// needs the slowest link at most 5% longer than best does. Otherwise it returns best. Leaving such a ring would
// gain little, and might lose much on a switch with small buffers.
func (r *ranking) preferBusyRing(best int) int {
	e := r.estimates[0]
	if e.hosts <= 2 || !e.ringIsBusy() {
		return best
	}

	limit := tieLimit(e.networkTime(algorithms[best].name))
	for i, a := range algorithms {
		if r.competesAsRing(i) && e.networkTime(a.name) <= limit {
			return i
		}
	}
	return best
}

// spareUplinks takes the place of preferBusyRing in a call with a root. If the hosts are in several sites, it returns
// the index of Hierarchical on two conditions: best needs the slowest link longer than that chain of hosts does, and
// is no faster on the typical network. Otherwise it returns best. Such a plan would win only on a fast network, and
// would lose by as much as it sends more if an uplink is slow.
func (r *ranking) spareUplinks(best int) int {
	chain := indexOf(Hierarchical)
	hasSites := len(r.q.Uplinks) > 0 || r.q.Path.Sites != nil
	if !hasSites || r.times[chain] == nil {
		return best
	}

	e := r.estimates[0]
	sendsMore := e.networkTime(algorithms[best].name) > tieLimit(e.networkTime(Hierarchical))
	if sendsMore && r.times[chain][0] <= r.times[best][0] {
		return chain
	}
	return best
}

// orderToKeep returns the index of the algorithm whose result the round trips must keep. That is best, except in a
// Reduce for which the chain of hosts is faster than best on any of the networks.
//
// If the network turns out to be slow, only this chain is fast wherever the root is. If it turns out to be fast, the
// round trips can replace the chain with HierarchicalPairwise or HierarchicalFlat, which lose little against best. A
// small call keeps best, which may run as steps.
func (r *ranking) orderToKeep(best int) int {
	hasAlternative := r.times[indexOf(HierarchicalPairwise)] != nil
	if !r.q.Collective.Rooted() || r.q.Bytes <= program.MaxSmall || !hasAlternative {
		return best
	}

	chain := indexOf(Hierarchical)
	for network, ns := range r.times[chain] {
		if ns < r.times[best][network] {
			return chain
		}
	}
	return best
}

// modelErrorPercent is the difference between two estimates below which the model cannot tell which plan is faster.
const modelErrorPercent = 5

// tieLimit returns the longest time that the model cannot tell from ns.
func tieLimit(ns int64) int64 { return ns + ns/(100/modelErrorPercent) }

// competesAsRing reports whether algorithms[i] has been added to the ranking and is a ring. Hierarchical counts
// only if local ranks share memory. It precedes Ring in algorithms, so a search in order finds it first.
func (r *ranking) competesAsRing(i int) bool {
	name := algorithms[i].name
	return r.times[i] != nil && (name == Ring || (name == Hierarchical && r.q.Shared))
}

// yieldsToRingOfHosts reports whether a should be left out of the ranking in favor of Hierarchical, which must
// have been added before a. That is the case if a connects all pairs of hosts, and the call is large enough to
// keep a ring of hosts busy. a would then save no time, and might cause incast.
func (r *ranking) yieldsToRingOfHosts(a *algorithm) bool {
	// In a Broadcast or Reduce, Hierarchical is a chain of hosts, which cannot hide its latencies.
	// HierarchicalPairwise avoids these latencies without sending more bytes, so it stays in the ranking.
	replacesChain := a.name == HierarchicalPairwise && r.q.Collective.Rooted()
	return a.hostMesh && !replacesChain && r.times[indexOf(Hierarchical)] != nil && r.ringIsAlwaysBusy()
}

// ringIsAlwaysBusy reports whether a ring is busy on all networks.
func (r *ranking) ringIsAlwaysBusy() bool {
	waits := func(e *estimate) bool { return !e.ringIsBusy() }
	return !slices.ContainsFunc(r.estimates, waits)
}
