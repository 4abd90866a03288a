package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var optimus = Row{Name: "optimus", About: "every job gets a GPU, and each further one goes where it saves the most time", Options: elasticOptions,
	Source: "Y. Peng and others, Optimus: An Efficient Dynamic Resource Scheduler for Deep Learning Clusters, 2018, in Pollux' form for AllReduce",
	Make: func(s *Setup) sim.Scheduler {
		o := &savings{costs: s.Costs, ahead: all}
		if s.As == "pollux" {
			o.ahead = 1
		}
		return s.elastic(Order{"most time saved by a GPU", o.sort})
	}}

var elasticOptions = []Option{{"round", "1m", "how often it looks"}, {"restart", "30s", "how long a job needs to go on with other GPUs, or to begin"}}

// elastic makes a policy that gives out all GPUs anew in each round, as many to each job as the order says.
func (s *Setup) elastic(o Order) *Policy {
	return &Policy{Order: o, Placement: Pack, Preemption: Everyone, Launch: restarts(s.Span("restart")), Wake: Rounds(s.Span("round"))}
}

// growing is a claim that may get more GPUs. cost is by their number, from none.
type growing struct {
	Claim
	cost []float64
	to   int     // how many it should get next
	gain float64 // by each of those that this adds
}

// look finds the best next number of GPUs, at most so many more.
func (g *growing) look(more int) {
	g.gain = 0
	for k := g.GPUs + 1; k < min(len(g.cost), g.GPUs+more+1); k++ {
		if gain := (g.cost[g.GPUs] - g.cost[k]) / float64(k-g.GPUs); gain > g.gain {
			g.to, g.gain = k, gain
		}
	}
}

// grow gives the GPUs that are left to the job whose cost falls the most by each, one after the other, and several at a time where one alone
// brings less. ahead is how many at a time.
func grow(jobs []growing, left, ahead int) {
	for i := range jobs {
		jobs[i].look(min(left, ahead))
	}
	for left > 0 && len(jobs) > 0 {
		best := &jobs[0]
		for i := range jobs {
			g := &jobs[i]
			if g.gain > 0 && g.to > g.GPUs+left {
				g.look(left)
			}
			if g.gain > best.gain {
				best = g
			}
		}
		if best.gain == 0 {
			return
		}
		left -= best.to - best.GPUs
		best.GPUs = best.to
		best.look(min(left, ahead))
	}
}

// bySize are the claims of jobs, those for few GPUs first, or last.
func bySize(jobs []growing, sign int) []Claim {
	claims := make([]Claim, len(jobs))
	for i := range jobs {
		claims[i] = jobs[i].Claim
	}
	slices.SortStableFunc(claims, func(a, b Claim) int { return sign * cmp.Compare(a.GPUs, b.GPUs) })
	return claims
}

// savings is Optimus' order.
type savings struct {
	costs sim.Costs
	ahead int
}

// predictor is a course that knows how long its job takes with other numbers of GPUs, as those of package goodput do.
type predictor interface {
	// Most is with how many GPUs the job can do.
	Most() int
	// Takes is how many seconds the job would still run with that many.
	Takes(gpus int) float64
}

// sort claims the fewest GPUs that each job can do with, while there are some, and then those that save the most time.
func (s *savings) sort(v *sim.View, jobs []*sim.Active) []Claim {
	left, all := v.GPUs(), make([]growing, len(jobs))
	for i, a := range jobs {
		all[i] = s.job(a, left)
	}
	slices.SortStableFunc(all, func(a, b growing) int { return cmp.Compare(a.GPUs, b.GPUs) })
	for i := range all {
		if g := &all[i]; g.GPUs <= left {
			left -= g.GPUs
		} else {
			g.GPUs, g.cost = 0, nil
		}
	}
	grow(all, left, s.ahead)
	return bySize(all, 1)
}

// job begins with the fewest GPUs. Its cost is how long it still runs.
func (s *savings) job(a *sim.Active, gpus int) growing {
	fewest, most, left := a.Fewest(), a.Most(), a.Remaining().Seconds()
	takes := func(gpus int) float64 { return left / s.costs.Rate(a.Job, gpus) }
	if c, ok := a.Course().(predictor); ok {
		fewest, most, takes = 1, c.Most(), c.Takes
	}
	g := growing{Claim: Claim{Active: a, GPUs: fewest}, cost: make([]float64, min(most, gpus)+1)}
	for k := fewest; k < len(g.cost); k++ {
		g.cost[k] = takes(k)
	}
	return g
}
