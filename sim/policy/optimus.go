package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var optimus = Definition{
	Name:        "optimus",
	Description: "gives each job its minimum size, then assigns GPUs by marginal reduction in remaining time",
	Options:     elasticOptions,
	Source:      "Y. Peng et al., Optimus: An Efficient Dynamic Resource Scheduler for Deep Learning Clusters, 2018; Pollux's variant",
	New: func(s *Setup) sim.Scheduler {
		o := &optimusOrder{costs: s.Costs, maxStep: unlimited}
		if s.Emulate == "pollux" {
			o.maxStep = 1
		}
		return s.elastic(Order{"largest marginal gain", o.sort})
	},
}

var elasticOptions = []Option{
	{"round", "1m", "scheduling interval"},
	{"restart", "30s", "overhead of starting, resuming or resizing a job"},
}

// elastic returns a policy that reallocates all GPUs every round, with job sizes chosen by o.
func (s *Setup) elastic(o Order) *Policy {
	return &Policy{
		Order:      o,
		Placement:  Pack,
		Preemption: Reallocate,
		Launch:     delayedLaunch(s.Duration("restart")),
		Trigger:    Rounds(s.Duration("round")),
	}
}

// elasticClaim is a claim that can grow. cost[k] is its cost with k GPUs.
type elasticClaim struct {
	Claim
	cost     []float64
	nextGPUs int     // GPU count after the next growth step
	gain     float64 // cost reduction per GPU added by that step
}

// planStep finds the growth step with the highest gain, adding at most the given number of GPUs.
func (ec *elasticClaim) planStep(maxStep int) {
	ec.gain = 0
	for k := ec.GPUs + 1; k < min(len(ec.cost), ec.GPUs+maxStep+1); k++ {
		if gain := (ec.cost[ec.GPUs] - ec.cost[k]) / float64(k-ec.GPUs); gain > ec.gain {
			ec.nextGPUs, ec.gain = k, gain
		}
	}
}

// grow greedily distributes left GPUs by marginal gain. A step may add up to maxStep GPUs, which
// lets a job skip inefficient sizes.
func grow(jobs []elasticClaim, left, maxStep int) {
	for i := range jobs {
		jobs[i].planStep(min(left, maxStep))
	}
	for left > 0 && len(jobs) > 0 {
		best := &jobs[0]
		for i := range jobs {
			ec := &jobs[i]
			if ec.gain > 0 && ec.nextGPUs > ec.GPUs+left {
				ec.planStep(left)
			}
			if ec.gain > best.gain {
				best = ec
			}
		}
		if best.gain == 0 {
			return
		}
		left -= best.nextGPUs - best.GPUs
		best.GPUs = best.nextGPUs
		best.planStep(min(left, maxStep))
	}
}

// bySize returns the claims sorted by GPU count, ascending if sign is 1 and descending if it is -1.
func bySize(jobs []elasticClaim, sign int) []Claim {
	claims := make([]Claim, len(jobs))
	for i := range jobs {
		claims[i] = jobs[i].Claim
	}
	slices.SortStableFunc(claims, func(a, b Claim) int { return sign * cmp.Compare(a.GPUs, b.GPUs) })
	return claims
}

// optimusOrder sizes jobs to minimize their total remaining run time.
type optimusOrder struct {
	costs   sim.CostModel
	maxStep int
}

// predictor is a [sim.Progress] that can estimate run times for other job sizes.
type predictor interface {
	// MaxGPUs returns the largest number of GPUs the job can use.
	MaxGPUs() int
	// RemainingSeconds estimates the remaining run time on the given number of GPUs.
	RemainingSeconds(gpus int) float64
}

// sort grants minimum sizes while GPUs remain, then distributes the rest by marginal gain.
func (o *optimusOrder) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	left, all := v.GPUs(), make([]elasticClaim, len(jobs))
	for i, j := range jobs {
		all[i] = o.minClaim(j, left)
	}
	slices.SortStableFunc(all, func(a, b elasticClaim) int { return cmp.Compare(a.GPUs, b.GPUs) })
	for i := range all {
		if ec := &all[i]; ec.GPUs <= left {
			left -= ec.GPUs
		} else {
			ec.GPUs, ec.cost = 0, nil
		}
	}
	grow(all, left, o.maxStep)
	return bySize(all, 1)
}

// minClaim returns a minimum-size claim for j whose cost is the remaining run time.
func (o *optimusOrder) minClaim(j *sim.JobState, gpus int) elasticClaim {
	minGPUs, maxGPUs, left := j.MinGPUs(), j.MaxGPUs(), j.Remaining().Seconds()
	runTime := func(gpus int) float64 { return left / o.costs.Speedup(j.Job, gpus) }
	if c, ok := j.Progress().(predictor); ok {
		minGPUs, maxGPUs, runTime = 1, c.MaxGPUs(), c.RemainingSeconds
	}
	ec := elasticClaim{Claim: Claim{JobState: j, GPUs: minGPUs}, cost: make([]float64, min(maxGPUs, gpus)+1)}
	for k := minGPUs; k < len(ec.cost); k++ {
		ec.cost[k] = runTime(k)
	}
	return ec
}
