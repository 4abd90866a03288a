package policy

import (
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
			o.maxStep = 1 // that simulator adds one GPU at a time
		}
		p := s.elastic(Order{Name: "largest marginal gain", Sort: o.sort})
		o.parked = &p.backlog
		return p.parking(steadyOrder{compare: byMinSize, merges: true})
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
		Trigger:    Rounds(s.round("round")),
	}
}

// elasticClaim is a claim that can grow. cost[k] is its cost with k GPUs.
type elasticClaim struct {
	Claim
	cost     []float64
	nextGPUs int     // GPU count after the next growth step
	gain     float64 // cost reduction per GPU added by that step
}

// planStep finds the growth step with the highest gain, adding at most maxStep GPUs. The gain is 0
// if no step lowers the cost.
func (ec *elasticClaim) planStep(maxStep int) {
	ec.gain = 0
	largest := min(len(ec.cost)-1, ec.GPUs+maxStep)
	for gpus := ec.GPUs + 1; gpus <= largest; gpus++ {
		saved := ec.cost[ec.GPUs] - ec.cost[gpus]
		gain := saved / float64(gpus-ec.GPUs)
		if gain > ec.gain {
			ec.nextGPUs = gpus
			ec.gain = gain
		}
	}
}

// grow distributes free GPUs greedily: it takes the growth step with the highest gain, until the
// GPUs run out or no step gains anything. Ties go to the earlier claim. A step may add up to maxStep
// GPUs, which lets a job skip inefficient sizes.
func grow(claims []elasticClaim, free, maxStep int) {
	for i := range claims {
		claims[i].planStep(min(free, maxStep))
	}

	for free > 0 && len(claims) > 0 {
		best := &claims[0]
		for i := range claims {
			ec := &claims[i]
			if noLongerFits := ec.gain > 0 && ec.nextGPUs > ec.GPUs+free; noLongerFits {
				ec.planStep(free)
			}
			if ec.gain > best.gain {
				best = ec
			}
		}
		if best.gain == 0 {
			return
		}

		free -= best.nextGPUs - best.GPUs
		best.GPUs = best.nextGPUs
		best.planStep(min(free, maxStep))
	}
}

// bySize returns the claims sorted by GPU count.
func bySize(elastic []elasticClaim, dir direction) []Claim {
	claims := make([]Claim, len(elastic))
	for i := range elastic {
		claims[i] = elastic[i].Claim
	}
	slices.SortStableFunc(claims, func(a, b Claim) int { return dir.compare(a.GPUs, b.GPUs) })
	return claims
}

// optimusOrder sizes jobs to minimize their total remaining run time. Every job first gets its
// minimum size, so that none starves. Each further GPU goes to the job whose remaining time it
// shortens the most.
type optimusOrder struct {
	costs   sim.CostModel
	maxStep int // see grow
	parked  *backlog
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
	slices.SortStableFunc(jobs, byMinSize)
	listed := make([]Claim, len(jobs))
	for i, j := range jobs {
		listed[i] = Claim{JobState: j}
	}

	claims := make([]elasticClaim, 0, len(jobs))
	free := v.GPUs()
	refused := false // a job did not fit, so no later one does
	for c := range o.parked.merge(o.parked.classes, listed, func(Claim) bool { return !refused }) {
		refused = minSize(c.JobState) > free
		if refused {
			// The job does not run in this round. Without costs, it cannot grow either.
			claims = append(claims, elasticClaim{Claim: Claim{JobState: c.JobState}})
			continue
		}
		ec := o.minClaim(c.JobState, v.GPUs())
		free -= ec.GPUs
		claims = append(claims, ec)
	}

	grow(claims, free, o.maxStep)
	return bySize(claims, ascending)
}

// minSize returns the fewest GPUs that Optimus gives to j.
func minSize(j *sim.JobState) int {
	if _, ok := j.Progress().(predictor); ok {
		return 1
	}
	return j.MinGPUs()
}

func byMinSize(a, b *sim.JobState) int { return minSize(a) - minSize(b) }

// minClaim returns a minimum-size claim for j whose cost is the remaining run time in seconds.
func (o *optimusOrder) minClaim(j *sim.JobState, clusterGPUs int) elasticClaim {
	minGPUs, maxGPUs := minSize(j), j.MaxGPUs()
	remaining := j.Remaining().Seconds()
	remainingOn := func(gpus int) float64 { return remaining / o.costs.Speedup(j.Job, gpus) }
	if model, ok := j.Progress().(predictor); ok {
		maxGPUs = model.MaxGPUs()
		remainingOn = model.RemainingSeconds
	}

	cost := make([]float64, min(maxGPUs, clusterGPUs)+1)
	for gpus := minGPUs; gpus < len(cost); gpus++ {
		cost[gpus] = remainingOn(gpus)
	}
	return elasticClaim{Claim: Claim{JobState: j, GPUs: minGPUs}, cost: cost}
}
