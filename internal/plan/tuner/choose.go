package tuner

import (
	"fmt"
	"math"
	"math/bits"
	"slices"
	"strings"
	"time"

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
	// Prescaled reports whether PartialBytes also applies to the inputs, and so to all algorithms.
	Prescaled bool
	// Root is the root of a rooted collective.
	Root int
	// Ranks is the world size.
	Ranks int
	// Hosts holds the number of ranks on each host.
	Hosts []int
	// HostsConsecutive reports whether the ranks of every host are consecutive.
	HostsConsecutive bool
	// NICs holds each rank's NIC. If it is nil, each host has one, at the profile's rate.
	NICs []NIC
	// Tiers describes the measured links between the ranks, NICs first, or is nil if they are unknown.
	Tiers []Tier
	// Uplinks describes the racks and higher levels. It is used if Tiers is nil.
	Uplinks []Uplink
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
	// RankOrder requires the reduction to run from left to right in rank order.
	RankOrder bool
	// Algorithm is the required algorithm, or Auto or "" for automatic selection.
	Algorithm string
}

// SizeClass rounds a size up to four significant bits, which adds at most an eighth. The planner
// selects one algorithm for all sizes in a class.
func SizeClass(bytes int) int {
	step := 1 << max(bits.Len(uint(bytes))-4, 0)
	return (bytes + step - 1) &^ (step - 1)
}

// A Candidate is an algorithm that the tuner considered.
type Candidate struct {
	Algorithm string
	CostNS    int64  // estimated time in nanoseconds, or 0 if excluded
	Excluded  string // why the algorithm cannot be used, or ""
}

// A Choice is the algorithm selected for a [Query].
type Choice struct {
	Algorithm string
	CostNS    int64 // estimated time in nanoseconds
	// Reason is a human-readable explanation.
	Reason string
	// Others lists the remaining algorithms in a fixed order.
	Others []Candidate
}

// Choose selects the algorithm for q. It returns an error with the reason if the required algorithm
// cannot be used, or if no algorithm can.
func (p *Profile) Choose(q Query) (Choice, error) {
	if q.Network == nil {
		q.Network = p.NewNetwork(&q, nil, nil)
	}
	candidates := p.candidates(&q)
	var best int
	if q.explicit() {
		best = slices.IndexFunc(candidates, func(c Candidate) bool { return c.Algorithm == q.Algorithm })
	} else {
		best = selectAuto(candidates, &q)
	}
	if best < 0 {
		return Choice{}, fmt.Errorf("tuner: no algorithm for %v of %d bytes on %d ranks: %s",
			q.Collective, q.Bytes, q.Ranks, exclusionReasons(candidates))
	}
	if reason := candidates[best].Excluded; reason != "" {
		return Choice{}, fmt.Errorf("%v: algorithm %q %s; select another one for this collective, as in \"%s,%v:auto\"",
			q.Collective, q.Algorithm, reason, q.Algorithm, q.Collective)
	}
	c := Choice{Algorithm: candidates[best].Algorithm, CostNS: candidates[best].CostNS}
	c.Others = slices.Delete(candidates, best, best+1)
	c.Reason = c.explain(&q)
	return c, nil
}

// maxExhaustiveRanks is the largest group in which the estimates of all candidates are complete. In
// larger ones, those of clear losers are lower bounds.
const maxExhaustiveRanks = 64

// candidates returns the estimate or the reason for exclusion of each entry of algorithms.
func (p *Profile) candidates(q *Query) []Candidate {
	e, best := newEstimate(p, q), int64(math.MaxInt64)
	candidates := make([]Candidate, len(algorithms))
	for i := range algorithms {
		a, c := &algorithms[i], &candidates[i]
		*c = Candidate{Algorithm: a.name, Excluded: a.exclusionReason(q)}
		if c.Excluded != "" {
			continue
		}
		// Counting the traffic takes milliseconds in a large group, so skip it for an algorithm that
		// is more than 10% behind even on an infinitely fast network.
		c.CostNS = e.cost(a, 0)
		if q.Ranks <= maxExhaustiveRanks || a.name == q.Algorithm || c.CostNS-c.CostNS/10 <= best {
			c.CostNS = e.cost(a, q.Network.transferTime(q, a.name))
			best = min(best, c.CostNS)
		}
	}
	return candidates
}

// selectAuto returns the index of the best eligible candidate, or -1 if all are excluded. Direct is
// selected whenever it is eligible, regardless of the estimates.
func selectAuto(candidates []Candidate, q *Query) int {
	best := -1
	for i, c := range candidates {
		switch {
		case c.Excluded != "":
			continue
		case c.Algorithm == Direct:
			return i
		case best < 0 || c.CostNS < candidates[best].CostNS:
			best = i
		}
	}
	if best >= 0 && q.Ranks > 2 && !algorithms[best].multiHost {
		return preferRing(candidates, best, q.Shared)
	}
	return best
}

// preferRing returns the index of the ring if its estimate is within 5% of candidates[best], and best
// otherwise. The model is not more accurate than that, and it omits what favors the ring: each rank
// sends to a single neighbor, so there is no incast and little contention in switches that the tuner
// does not know about. If local ranks share memory, the ring of hosts comes first, because it keeps
// their traffic off the transport.
func preferRing(candidates []Candidate, best int, shared bool) int {
	limit := candidates[best].CostNS + candidates[best].CostNS/20
	for i, c := range candidates {
		if (c.Algorithm == Ring || c.Algorithm == Hierarchical && shared) && c.Excluded == "" && c.CostNS <= limit {
			return i
		}
	}
	return best
}

// widens reports whether the named algorithm sends elements in a wider type.
func (q *Query) widens(algorithm string) bool {
	return q.PartialBytes > 0 && (q.Prescaled || schedule.SendsPartialResults(q.Collective, algorithm, q.Ranks))
}

// explicit reports whether q requires a specific algorithm.
func (q *Query) explicit() bool { return q.Algorithm != "" && q.Algorithm != Auto }

func exclusionReasons(cs []Candidate) string {
	var all []string
	for _, c := range cs {
		all = append(all, c.Algorithm+" "+c.Excluded)
	}
	return strings.Join(all, "; ")
}

func (c *Choice) explain(q *Query) string {
	cost := func(ns int64) string { return time.Duration(ns).Round(100 * time.Nanosecond).String() }
	if q.explicit() {
		return fmt.Sprintf("%s was requested; estimated %s", c.Algorithm, cost(c.CostNS))
	}
	next := Candidate{}
	for _, o := range c.Others {
		if o.Excluded == "" && (next.Algorithm == "" || o.CostNS < next.CostNS) {
			next = o
		}
	}
	if next.Algorithm == "" {
		return fmt.Sprintf("%s is the only eligible algorithm; estimated %s", c.Algorithm, cost(c.CostNS))
	}
	return fmt.Sprintf("%s: estimated %s; best alternative %s, %s", c.Algorithm, cost(c.CostNS), next.Algorithm, cost(next.CostNS))
}
