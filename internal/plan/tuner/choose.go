package tuner

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// A Candidate is an algorithm that the tuner considered.
type Candidate struct {
	Algorithm string
	CostNS    int64  // estimated time in nanoseconds, or 0 if excluded; see also maxExhaustiveRanks
	Excluded  string // why the algorithm cannot be used, or ""
}

// A Choice is the algorithm selected for a [Query].
type Choice struct {
	Algorithm string
	CostNS    int64 // estimated time in nanoseconds
	// Plan is the name in package schedule of the algorithm, or of its variant for the query.
	Plan string
	// Bruck reports whether the plan runs as a Bruck allgather of the inputs; see program.CompileBruck.
	Bruck bool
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
	chosen := candidates[best]
	if chosen.Excluded != "" {
		return Choice{}, fmt.Errorf("%v: algorithm %q %s; select another one for this collective, as in \"%s,%v:auto\"",
			q.Collective, q.Algorithm, chosen.Excluded, q.Algorithm, q.Collective)
	}

	c := Choice{
		Algorithm: chosen.Algorithm,
		CostNS:    chosen.CostNS,
		Plan:      q.plan(chosen.Algorithm),
		Bruck:     chosen.Algorithm == Flat && q.usesBruck(),
		Others:    slices.Delete(candidates, best, best+1),
	}
	c.Reason = c.explain(&q)
	return c, nil
}

// Estimate returns the time in nanoseconds of an algorithm that [Profile.Choose] has selected for
// the same group, possibly under another profile. q.Network must be set.
func (p *Profile) Estimate(q *Query, name string) int64 {
	i := slices.IndexFunc(algorithms, func(a algorithm) bool { return a.name == name })
	return newEstimate(p, q).cost(&algorithms[i], q.Network.transferTime(q, name))
}

// maxExhaustiveRanks is the largest group in which the estimates of all candidates are complete. In
// larger ones, those of clear losers are lower bounds.
const maxExhaustiveRanks = 64

// candidates returns the estimate or the reason for exclusion of each entry of algorithms.
func (p *Profile) candidates(q *Query) []Candidate {
	e := newEstimate(p, q)
	bestNS := int64(math.MaxInt64)
	candidates := make([]Candidate, len(algorithms))
	for i := range algorithms {
		a := &algorithms[i]
		c := &candidates[i]
		*c = Candidate{Algorithm: a.name, Excluded: a.exclusionReason(p, q)}
		if c.Excluded != "" {
			continue
		}

		// Counting the traffic takes milliseconds in a large group, so skip it for an algorithm that
		// is more than 10% behind even on an infinitely fast network.
		lowerBound := e.cost(a, 0)
		clearLoser := lowerBound-lowerBound/10 > bestNS
		if clearLoser && q.Ranks > maxExhaustiveRanks && a.name != q.Algorithm {
			c.CostNS = lowerBound
			continue
		}

		c.CostNS = e.cost(a, q.Network.transferTime(q, a.name))
		bestNS = min(bestNS, c.CostNS)
	}
	return candidates
}

// selectAuto returns the index of the best eligible candidate, or -1 if all are excluded. If an algorithm
// for the shared memory of a single host is eligible, the estimates decide only among those.
func selectAuto(candidates []Candidate, q *Query) int {
	if best := cheapest(candidates, (*algorithm).withinHost); best >= 0 {
		return best
	}
	best := cheapest(candidates, func(*algorithm) bool { return true })

	// A ring can replace any winner but a hierarchical algorithm. With two ranks it has no advantage,
	// because every algorithm then sends to a single neighbor.
	if best >= 0 && q.Ranks > 2 && !algorithms[best].hierarchical() {
		return preferRing(candidates, best, q.Shared)
	}
	return best
}

// cheapest returns the index of the eligible candidate with the lowest estimate among the wanted algorithms,
// or -1 if there is none.
func cheapest(candidates []Candidate, wanted func(*algorithm) bool) int {
	best := -1
	for i, c := range candidates {
		eligible := c.Excluded == "" && wanted(&algorithms[i])
		if eligible && (best < 0 || c.CostNS < candidates[best].CostNS) {
			best = i
		}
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
	for i, c := range candidates { // Hierarchical precedes Ring
		isRing := c.Algorithm == Ring || (c.Algorithm == Hierarchical && shared)
		if isRing && c.Excluded == "" && c.CostNS <= limit {
			return i
		}
	}
	return best
}

func exclusionReasons(cs []Candidate) string {
	var all []string
	for _, c := range cs {
		all = append(all, c.Algorithm+" "+c.Excluded)
	}
	return strings.Join(all, "; ")
}

// explain returns the Reason of c.
func (c *Choice) explain(q *Query) string {
	format := func(ns int64) string { return time.Duration(ns).Round(100 * time.Nanosecond).String() }
	if q.explicit() {
		return fmt.Sprintf("%s was requested; estimated %s", c.Algorithm, format(c.CostNS))
	}

	next := c.runnerUp()
	if next == nil {
		return fmt.Sprintf("%s is the only eligible algorithm; estimated %s", c.Algorithm, format(c.CostNS))
	}
	return fmt.Sprintf("%s: estimated %s; best alternative %s, %s", c.Algorithm, format(c.CostNS), next.Algorithm, format(next.CostNS))
}

// runnerUp returns the fastest of the other eligible algorithms, or nil.
func (c *Choice) runnerUp() *Candidate {
	var best *Candidate
	for i, other := range c.Others {
		if other.Excluded == "" && (best == nil || other.CostNS < best.CostNS) {
			best = &c.Others[i]
		}
	}
	return best
}
