package tuner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
)

// A ranking compares algorithms for one query in several scenarios: a blocking call on each network that the
// group may be on and, for an AllReduce, many overlapping calls there. The best algorithm is the one that
// loses least against the fastest of each scenario.
type ranking struct {
	q         *Query
	estimates []*estimate // by network, the most typical first
	times     [][]int64   // by entry of algorithms and by scenario; nil for those that do not compete
	fastest   []int64     // by scenario
}

const (
	// Training starts an AllReduce per gradient, and started calls take the plans of blocking ones. They share
	// their latencies but not their bytes. Calls of up to maxScalarsBytes are taken to hold losses and counters,
	// for which a program waits.
	overlappingCalls = 1024
	maxScalarsBytes  = 1 << 10
	// maxOverlapSlowdown caps the weight of overlapping calls, so that they cost a blocking one at most this factor.
	maxOverlapSlowdown = 2

	// maxExhaustiveRanks is the largest group in which the estimates of all candidates are complete. In
	// larger ones, those of clear losers are lower bounds.
	maxExhaustiveRanks = 64
)

func newRanking(p *Profile, q *Query) *ranking {
	links := q.Network.links

	// The estimates omit the cost of connecting all pairs of a large group, which a mere possibility does not justify.
	if q.Collective.HasPairBlocks() && q.Ranks > program.MaxMeshRanks {
		links = links[:1]
	}

	// On each network, Flat is estimated in the form that Choose would select if it had timed that one.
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
			// Overlap and the suspected uplink are both guesses. Assuming both would put even the smallest calls on the ring.
			times = append(times, max(knownNS, blocking/overlappingCalls))
		}
	}
	return times
}

// isClearLoser reports whether times are more than 10% behind in every scenario.
func (r *ranking) isClearLoser(times []int64) bool {
	return slices.EqualFunc(times, r.fastest, func(ns, fastest int64) bool { return ns-ns/10 > fastest })
}

// best returns the index of the best algorithm, or -1 if there is none. If an algorithm for the shared memory of
// a single host competes, the estimates decide only among those.
func (r *ranking) best() int {
	if best := r.leastRegret((*algorithm).withinHost); best >= 0 {
		return best
	}
	best := r.leastRegret(func(*algorithm) bool { return true })

	// A ring can replace any winner but a ring or chain of hosts. With two ranks it has no advantage,
	// because every algorithm then sends to a single neighbor.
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

// regret returns the sum of the slowdowns of algorithms[i]. Without a multiplication that the compiler could
// fuse, it is rounded alike on all architectures, so the ranks agree on it.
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

// preferRing returns the index of the ring if its typical estimate is within 5% of that of best, and best
// otherwise. The model is not more accurate than that, and it omits what favors the ring: each rank
// sends to a single neighbor, so there is no incast and little contention in switches that the tuner
// does not know about. If local ranks share memory, the ring of hosts comes first, because it keeps
// their traffic off the transport.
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

// preferBusyRing follows preferRing on a cautious network. It returns the index of a ring whose chunks hide its
// latencies on the typical link, unless best puts fewer bytes on the slowest link. It returns best otherwise. Leaving
// such a ring would gain little, and might lose much on a switch with small buffers.
func (r *ranking) preferBusyRing(best int) int {
	e := r.estimates[0]
	if r.q.Collective.Rooted() || e.hosts <= 2 || !e.ringIsBusy() {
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

// modelErrorPercent is the difference between two estimates below which the model cannot tell which plan is faster.
const modelErrorPercent = 5

// tieLimit returns the longest time that the model cannot tell from ns.
func tieLimit(ns int64) int64 { return ns + ns/(100/modelErrorPercent) }

// competesAsRing reports whether algorithms[i] has been entered and is a ring. Hierarchical precedes Ring.
func (r *ranking) competesAsRing(i int) bool {
	name := algorithms[i].name
	return r.times[i] != nil && (name == Ring || (name == Hierarchical && r.q.Shared))
}

// yieldsToRingOfHosts reports whether a connects all hosts although the data is large enough for Hierarchical,
// which has been added before it. It would then save no time, and might cause incast.
func (r *ranking) yieldsToRingOfHosts(a *algorithm) bool {
	// With a root, the hosts form a chain, which cannot hide its latencies. Relays avoid them with the same bytes.
	replacesChain := a.name == HierarchicalPairwise && r.q.Collective.Rooted()
	return a.hostMesh && !replacesChain && r.times[indexOf(Hierarchical)] != nil && r.ringIsAlwaysBusy()
}

// ringIsAlwaysBusy reports whether a ring is busy on all networks.
func (r *ranking) ringIsAlwaysBusy() bool {
	waits := func(e *estimate) bool { return !e.ringIsBusy() }
	return !slices.ContainsFunc(r.estimates, waits)
}
