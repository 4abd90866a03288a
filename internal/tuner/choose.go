package tuner

import (
	"fmt"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/placement"
)

// Query says what is to be done and by whom: all that a choice depends on.
type Query struct {
	Collective schedule.Collective
	// Bytes is the size of the whole array: of ReduceScatter and AllGather, of all
	// ranks' blocks.
	Bytes int
	// PartialBytes is the size where sums of some contributions travel, if these are of a wider type than the elements; 0 if not.
	PartialBytes int
	Ranks        int
	// Hosts is how many ranks each host has; one entry for a single host.
	Hosts []int
	// HostsConsecutive says that every host's ranks follow one another.
	HostsConsecutive bool
	// Nodes is where the ranks are in the Profile's topology; nil if that is not known.
	Nodes placement.Placement
	// Uplinks describes the racks and higher levels. It is used if Nodes is nil.
	Uplinks []Uplink
	// Shared says that the ranks of a host share memory.
	Shared bool
	// Uneven says that blocks have different lengths. Where there is one for each pair, no rank knows all of them.
	Uneven bool
	// Commutative is false for an operator whose operands must stay in rank order.
	Commutative bool
	// RankOrder asks for sums in rank order, from left to right.
	RankOrder bool
	// Algorithm is "auto", or the name of the algorithm to take if it can be used.
	Algorithm string
}

// Candidate is an algorithm and what it is estimated to take, or why it cannot be
// used.
type Candidate struct {
	Algorithm string
	CostNS    int64
	Excluded  string
}

// Choice is the answer to a Question.
type Choice struct {
	Algorithm string
	CostNS    int64
	// Reason is one sentence for people.
	Reason string
	// Others are all algorithms but the one chosen, in a fixed order.
	Others []Candidate
}

// Choose answers q. It fails when the wanted algorithm cannot be used, with the
// reason, or when none can.
func (p *Profile) Choose(q Query) (Choice, error) {
	e := newEstimate(p, &q)
	wide := *e
	wide.n = int64(q.PartialBytes)
	best := -1
	candidates := make([]Candidate, len(algorithms))
	for i := range algorithms {
		a, c := &algorithms[i], &candidates[i]
		*c = Candidate{Algorithm: a.name, Excluded: a.exclusionReason(&q)}
		if c.Excluded == "" {
			c.CostNS = a.cost(e)
			if q.PartialBytes > 0 && schedule.SendsPartialResults(q.Collective, a.name, q.Ranks) {
				c.CostNS = a.cost(&wide) + e.reduceTime(e.n) + e.reduceTime(wide.n) // elements are converted, and back
			}
		}
		switch {
		case q.wants(a.name):
			if c.Excluded != "" {
				return Choice{}, fmt.Errorf("%v: algorithm %q %s; select another one for this collective, as in \"%s,%v:auto\"",
					q.Collective, a.name, c.Excluded, a.name, q.Collective)
			}
			best = i
		case q.explicit() || c.Excluded != "":
		case best < 0, c.CostNS < candidates[best].CostNS && candidates[best].Algorithm != Direct: // nothing beats memory
			best = i
		}
	}
	if best < 0 {
		return Choice{}, fmt.Errorf("tuner: no algorithm for %v of %d bytes on %d ranks: %s", q.Collective, q.Bytes, q.Ranks, exclusionReasons(candidates))
	}
	if !q.explicit() && q.Ranks > 2 && !algorithms[best].sharedMemory {
		best = preferRing(candidates, best)
	}
	c := Choice{Algorithm: candidates[best].Algorithm, CostNS: candidates[best].CostNS}
	c.Others = append(candidates[:best:best], candidates[best+1:]...)
	c.Reason = c.explain(&q)
	return c, nil
}

// preferRing returns the index of the ring if its estimate is within 5% of candidates[best], and best
// otherwise. The model is not more accurate than that, and it omits what favors the ring: each rank
// sends to a single neighbor, so there is no incast and little contention in switches that the tuner
// does not know about.
func preferRing(candidates []Candidate, best int) int {
	limit := candidates[best].CostNS + candidates[best].CostNS/20
	for i, c := range candidates {
		if c.Algorithm == Ring && c.Excluded == "" && c.CostNS <= limit {
			return i
		}
	}
	return best
}

// wants says that q names this algorithm, and wantsOther that it names any.
func (q *Query) wants(name string) bool { return q.Algorithm == name }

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
