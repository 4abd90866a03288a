package policy

import (
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var pollux = Definition{
	Name:        "pollux",
	Description: "adapts GPU counts and batch sizes to maximize goodput",
	Options:     elasticOptions,
	Source:      "A. Qiao et al., Pollux: Co-adaptive Cluster Scheduling for Goodput-Optimized Deep Learning, 2021; greedy search",
	New: func(s *Setup) sim.Scheduler {
		o := &polluxOrder{costs: s.Costs, restart: s.Duration("restart")}
		avoider := &interferenceAvoider{passTime: -1}

		p := s.elastic(Order{Name: "highest goodput", Sort: o.sort})
		p.Placement = Placement{Name: "interference avoidance", Find: avoider.find}
		return p
	},
}

// polluxOrder sizes jobs to maximize the harmonic mean of their speedups, which is the same as
// minimizing the sum of their inverse speedups. Pollux searches with a genetic algorithm; this uses
// the greedy search of grow, with the inverse speedup as the cost.
type polluxOrder struct {
	costs   sim.CostModel
	restart sim.Time // overhead of resizing a job
}

// adaptive is a [sim.Progress] that can tune its job's batch size.
type adaptive interface {
	// Adapt enables batch size tuning.
	Adapt()
	// ScaleLimit returns the largest GPU count the job may currently scale to.
	ScaleLimit() int
	// Goodput estimates the job's goodput on the given number of GPUs.
	Goodput(gpus int) float64
}

// sort grows all claims from zero GPUs. It returns large claims first because they are the hardest
// to place.
func (o *polluxOrder) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	gpus := v.GPUs()
	claims := make([]elasticClaim, len(jobs))
	for i, j := range jobs {
		fairGPUs := max(1, (gpus+len(jobs)-1)/len(jobs)) // an equal share, rounded up
		claims[i] = elasticClaim{
			Claim: Claim{JobState: j},
			cost:  o.inverseSpeedups(v, j, fairGPUs),
		}
	}

	grow(claims, gpus, unlimited)
	return bySize(claims, descending)
}

// speedupOffset keeps the inverse speedup of a job without GPUs finite.
const speedupOffset = 0.004

// inverseSpeedups returns j's inverse speedup for each GPU count. Speedup is goodput relative to
// that on fairGPUs. It also enables batch size tuning, if j supports it.
func (o *polluxOrder) inverseSpeedups(v *sim.View, j *sim.JobState, fairGPUs int) []float64 {
	minGPUs, maxGPUs := j.MinGPUs(), j.MaxGPUs()
	goodput := func(gpus int) float64 { return o.costs.Speedup(j.Job, gpus) }
	if model, ok := j.Progress().(adaptive); ok {
		model.Adapt()
		minGPUs, maxGPUs = 1, model.ScaleLimit()
		goodput = model.Goodput
	}
	fairGoodput := goodput(fairGPUs)
	restartFactor := o.restartFactor(v.Now(), j)

	inverses := make([]float64, min(maxGPUs, v.GPUs())+1)
	for gpus := range inverses {
		speedup := 0.0
		if gpus >= minGPUs {
			speedup = goodput(gpus) / fairGoodput
		}
		if gpus != len(j.Alloc) {
			speedup *= restartFactor
		}
		inverses[gpus] = 1 / (speedup + speedupOffset)
	}
	return inverses
}

// restartFactor returns the factor that discounts j's speedup at any size but its current one. It is
// the fraction of j's life that would not have gone into restarts after one more, so it protects
// young jobs and those that have often been restarted.
func (o *polluxOrder) restartFactor(now sim.Time, j *sim.JobState) float64 {
	age := now - j.Submit
	lost := sim.Time(j.Preemptions+j.Migrations) * o.restart
	return float64(max(0, age-lost)) / float64(age+o.restart)
}

// interferenceAvoider places jobs like [Pack] but, where possible, keeps multi-node jobs on
// disjoint nodes so that they do not contend for NICs.
type interferenceAvoider struct {
	passTime sim.Time // time of the pass for which nicInUse is valid
	nicInUse []bool   // whether each node hosts a multi-node job
}

func (ia *interferenceAvoider) find(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	if v.Now() != ia.passTime {
		ia.beginPass(v, pool)
	}

	nodes := nodesByFree(v, pool, descending)
	mostFree := pool.OnNode(nodes[0])
	if needsSeveralNodes := c.GPUs > mostFree; needsSeveralNodes {
		nodes = slices.DeleteFunc(nodes, func(n int) bool { return ia.nicInUse[n] })
	}
	alloc := takeFrom(v, pool, c, nodes, unlimited)
	if alloc == nil { // sharing a NIC is better than not running
		alloc = Pack.Find(v, pool, c)
	}

	ia.mark(v, alloc)
	return alloc
}

// beginPass marks the nodes of the jobs that keep their allocations. The GPUs of the jobs that stop
// or move are back in the pool.
func (ia *interferenceAvoider) beginPass(v *sim.View, pool *sim.Pool) {
	ia.passTime = v.Now()
	ia.nicInUse = make([]bool, len(v.Cluster().Nodes))
	for _, j := range v.Running() {
		if !pool.Contains(j.Alloc[0]) {
			ia.mark(v, j.Alloc)
		}
	}
}

// mark records the nodes of alloc if it spans more than one.
func (ia *interferenceAvoider) mark(v *sim.View, alloc []sim.GPU) {
	nodes := v.Cluster().CountByNode(alloc)
	if len(nodes) < 2 {
		return
	}
	for _, nc := range nodes {
		ia.nicInUse[nc.Node] = true
	}
}
