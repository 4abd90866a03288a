package tuner

import (
	"fmt"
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
	CostNS    int64 // estimated time in nanoseconds on the typical network, whatever the round trip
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
	candidates, assumed := p.candidates(&q)

	best := assumed.best()
	if q.explicit() {
		best = indexOf(q.Algorithm)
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

	s := selection{index: best, plan: q.plan(chosen.Algorithm)}
	link := q.Network.links[0]
	if !q.explicit() {
		s, link = p.refine(&q, s, candidates, assumed)
	}
	best = s.index
	chosen = candidates[best]

	c := Choice{
		Algorithm: chosen.Algorithm,
		CostNS:    chosen.CostNS,
		Plan:      s.plan,
		Bruck:     chosen.Algorithm == Flat && q.usesBruck(link),
		Others:    slices.Delete(candidates, best, best+1),
	}
	c.Reason = c.explain(&q)
	return c, nil
}

// A selection is an entry of algorithms, and the plan with which it runs.
type selection struct {
	index int
	plan  string
}

// refine adapts s, which is the best algorithm on the assumed networks, to the sites and to the measured round
// trips. Known sites may change the order of a reduction, because they are the same in every run. Round trips
// may not; see order.go. assumed is the ranking that has selected s. refine also returns the link between hosts
// that its choice assumes.
func (p *Profile) refine(q *Query, s selection, candidates []Candidate, assumed *ranking) (selection, Link) {
	network := q.Network
	sites := indexOf(HierarchicalSites)
	mayFollowSites := candidates[sites].Excluded == "" && !q.hasMeasuredSites()

	// Locations are the same in every run, so they may determine the order of a reduction.
	isLarge := q.Bytes/max(len(q.Hosts), 1) >= minSiteShare
	if mayFollowSites && !network.sites.timed && isLarge && network.savesOnUplinks(q) {
		return selection{index: sites, plan: HierarchicalSites}, network.links[0]
	}
	if network.cautious == nil {
		return s, network.links[0]
	}

	// Timings may choose only among the plans with the same result.
	network = network.cautious
	plans := q.plansWithResultOf(assumed.orderToKeep(s.index), candidates)
	s.index = p.bestOn(network, *q, plans)
	s.plan = plans[s.index]

	mayReplaceRing := mayFollowSites && algorithms[s.index].isRing() && !q.orderAffectsResult()
	if mayReplaceRing && network.savesOnUplinks(q) && (!network.sites.timed || network.isSafeGuess(q)) {
		s = selection{index: sites, plan: HierarchicalSites}
	}
	return s, network.links[0]
}

// Estimate returns the estimated time in nanoseconds of the named algorithm for q. The algorithm must be one
// that [Profile.Choose] has selected for the same group, possibly under another profile. q.Network must be set.
func (p *Profile) Estimate(q *Query, name string) int64 {
	e := newEstimate(p, q, q.Network.links[0])
	return e.cost(&algorithms[indexOf(name)], e.networkTime(name))
}

// candidates returns, for each entry of algorithms, its estimate or the reason why it is excluded. It also
// returns the ranking of the eligible algorithms.
//
// The ranking determines the order of a reduction, so it must not depend on measured round trips. Only the
// candidate for HierarchicalSites can depend on them, and that algorithm enters the ranking only if the sites
// come from a profile.
func (p *Profile) candidates(q *Query) ([]Candidate, *ranking) {
	r := newRanking(p, q)
	candidates := make([]Candidate, len(algorithms))
	for i := range algorithms {
		a := &algorithms[i]
		candidates[i] = Candidate{Algorithm: a.name, Excluded: a.exclusionReason(p, q)}
		if candidates[i].Excluded == "" {
			candidates[i].CostNS = r.add(i)
		}
	}
	return candidates, r
}

// bestOn returns the index of the algorithm that is best on the network cautious; see Network.newCautious. It
// considers only the algorithms whose entry in plans is not "".
func (p *Profile) bestOn(cautious *Network, q Query, plans []string) int {
	q.Network = cautious
	r := newRanking(p, &q)
	for i, plan := range plans {
		if plan != "" {
			r.add(i)
		}
	}
	if q.Collective.Rooted() {
		return r.spareUplinks(r.best())
	}
	return r.preferBusyRing(r.best())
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

	reason := fmt.Sprintf("%s: estimated %s; best alternative %s, %s", c.Algorithm, format(c.CostNS), next.Algorithm, format(next.CostNS))
	switch {
	case c.Algorithm == HierarchicalSites && !q.hasMeasuredSites():
		return reason + "; these assume fast uplinks, but the choice sends less data between the zones or racks"
	case q.Network.cautious != nil && q.Path.FarRoundTrip() >= minTimedRoundTrip:
		return fmt.Sprintf("%s; these are for a typical network, but the choice allows for a round trip of %v", reason, q.Path.FarRoundTrip())
	case len(q.Network.links) > 1 && next.CostNS < c.CostNS:
		return reason + "; these are for a typical network, but the choice allows for others, for a slow uplink and for incast"
	}
	return reason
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
