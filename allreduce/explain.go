package allreduce

import (
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
)

// Choice describes the algorithm selected for a collective; see [Group.Explain].
type Choice struct {
	// Algorithm is the name of the algorithm, such as "ring", as Tuning.Algorithm accepts it.
	Algorithm string
	// CostNS is the time that the [Profile] predicts for the collective, in nanoseconds.
	CostNS int64
	// Reason explains the selection to a person. Its wording may change.
	Reason string
	// Others lists the remaining algorithms in a fixed order.
	Others []Candidate
}

// Candidate describes an algorithm that was considered for a [Choice].
type Candidate struct {
	// Algorithm is the name of the algorithm.
	Algorithm string
	// CostNS is the predicted time in nanoseconds, or 0 if the algorithm is excluded. With more than 64
	// ranks, it is only a lower bound for algorithms that are clearly slower than another.
	CostNS int64
	// Excluded explains why the algorithm cannot be used for this collective, or is "" if it can.
	Excluded string
}

// newChoice returns a copy of c that shares no memory with the planner's cache.
func newChoice(c tuner.Choice) Choice {
	others := make([]Candidate, len(c.Others))
	for i, candidate := range c.Others {
		others[i] = Candidate(candidate)
	}
	return Choice{
		Algorithm: c.Algorithm,
		CostNS:    c.CostNS,
		Reason:    c.Reason,
		Others:    others,
	}
}

// Explain returns the algorithm that g uses for the collective r, its estimated time and the
// alternatives. The result is the same on all ranks. Explain does not communicate.
func (g *Group) Explain(r Request) (Choice, error) {
	if err := g.validateRequest(&r); err != nil {
		return Choice{}, err
	}
	if r.isP2P() {
		return Choice{}, errs.Invalidf("explain: %s is not a collective", r.name())
	}
	if r.kind == barrierRequest {
		r = barrierAllReduce()
	}

	var call planner.Call
	r.setCall(&call)
	compiled, err := g.planner.Compile(&call)
	if err != nil {
		return Choice{}, err
	}
	return newChoice(compiled.Choice), nil
}
