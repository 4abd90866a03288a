package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var optimus = Definition{Name: "optimus", Description: "every job gets a GPU, and each further one goes where it saves the most time", Options: elasticOptions,
	Source: "Y. Peng and others, Optimus: An Efficient Dynamic Resource Scheduler for Deep Learning Clusters, 2018, in Pollux' form for AllReduce",
	New: func(s *Setup) sim.Scheduler {
		o := &optimusOrder{costs: s.Costs, maxStep: unlimited}
		if s.Emulate == "pollux" {
			o.maxStep = 1
		}
		return s.elastic(Order{"most time saved by a GPU", o.sort})
	}}

var elasticOptions = []Option{{"round", "1m", "how often it looks"}, {"restart", "30s", "how long a job needs to go on with other GPUs, or to begin"}}

// elastic makes a policy that gives out all GPUs anew in each round, as many to each job as the order says.
func (s *Setup) elastic(o Order) *Policy {
	return &Policy{Order: o, Placement: Pack, Preemption: Reallocate, Launch: delayedLaunch(s.Duration("restart")), Trigger: Rounds(s.Duration("round"))}
}

// elasticClaim is a claim that may get more GPUs. cost is by their number, from none.
type elasticClaim struct {
	Claim
	cost []float64
	to   int     // how many it should get next
	gain float64 // by each of those that this adds
}

// planStep finds the best next number of GPUs, at most so many more.
func (g *elasticClaim) planStep(more int) {
	g.gain = 0
	for k := g.GPUs + 1; k < min(len(g.cost), g.GPUs+more+1); k++ {
		if gain := (g.cost[g.GPUs] - g.cost[k]) / float64(k-g.GPUs); gain > g.gain {
			g.to, g.gain = k, gain
		}
	}
}

// grow gives the GPUs that are left to the job whose cost falls the most by each, one after the other, and several at a time where one alone
// brings less. ahead is how many at a time.
func grow(jobs []elasticClaim, left, maxStep int) {
	for i := range jobs {
		jobs[i].planStep(min(left, maxStep))
	}
	for left > 0 && len(jobs) > 0 {
		best := &jobs[0]
		for i := range jobs {
			g := &jobs[i]
			if g.gain > 0 && g.to > g.GPUs+left {
				g.planStep(left)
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
		best.planStep(min(left, maxStep))
	}
}

// bySize are the claims of jobs, those for few GPUs first, or last.
func bySize(jobs []elasticClaim, sign int) []Claim {
	claims := make([]Claim, len(jobs))
	for i := range jobs {
		claims[i] = jobs[i].Claim
	}
	slices.SortStableFunc(claims, func(a, b Claim) int { return sign * cmp.Compare(a.GPUs, b.GPUs) })
	return claims
}

// optimusOrder is Optimus' order.
type optimusOrder struct {
	costs   sim.CostModel
	maxStep int
}

// predictor is a course that knows how long its job takes with other numbers of GPUs, as those of package goodput do.
type predictor interface {
	// MaxGPUs is with how many GPUs the job can do.
	MaxGPUs() int
	// RemainingSeconds is how many seconds the job would still run with that many.
	RemainingSeconds(gpus int) float64
}

// sort claims the fewest GPUs that each job can do with, while there are some, and then those that save the most time.
func (s *optimusOrder) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	left, all := v.GPUs(), make([]elasticClaim, len(jobs))
	for i, a := range jobs {
		all[i] = s.job(a, left)
	}
	slices.SortStableFunc(all, func(a, b elasticClaim) int { return cmp.Compare(a.GPUs, b.GPUs) })
	for i := range all {
		if g := &all[i]; g.GPUs <= left {
			left -= g.GPUs
		} else {
			g.GPUs, g.cost = 0, nil
		}
	}
	grow(all, left, s.maxStep)
	return bySize(all, 1)
}

// job begins with the fewest GPUs. Its cost is how long it still runs.
func (s *optimusOrder) job(a *sim.JobState, gpus int) elasticClaim {
	minGPUs, maxGPUs, left := a.MinGPUs(), a.MaxGPUs(), a.Remaining().Seconds()
	runTime := func(gpus int) float64 { return left / s.costs.Speedup(a.Job, gpus) }
	if c, ok := a.Progress().(predictor); ok {
		minGPUs, maxGPUs, runTime = 1, c.MaxGPUs(), c.RemainingSeconds
	}
	g := elasticClaim{Claim: Claim{JobState: a, GPUs: minGPUs}, cost: make([]float64, min(maxGPUs, gpus)+1)}
	for k := minGPUs; k < len(g.cost); k++ {
		g.cost[k] = runTime(k)
	}
	return g
}
