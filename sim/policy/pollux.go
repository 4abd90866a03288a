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
		p := s.elastic(Order{"highest goodput", (&polluxOrder{s.Costs, s.Duration("restart")}).sort})
		p.Placement = Placement{Name: "interference avoidance", Find: (&interferenceAvoider{at: -1}).find}
		return p
	},
}

// polluxOrder sizes jobs to maximize the harmonic mean of their speedups.
type polluxOrder struct {
	costs   sim.CostModel
	restart sim.Time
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
	left, all := v.GPUs(), make([]elasticClaim, len(jobs))
	for i, j := range jobs {
		all[i] = elasticClaim{Claim: Claim{JobState: j}, cost: o.cost(v, j, left, len(jobs))}
	}
	grow(all, left, left)
	return bySize(all, -1)
}

// cost returns j's inverse speedup for each GPU count. Speedup is goodput relative to a fair share
// of the cluster. Resizing incurs a penalty that grows with the job's past restarts.
func (o *polluxOrder) cost(v *sim.View, j *sim.JobState, gpus, jobs int) []float64 {
	minGPUs, maxGPUs, rate := j.MinGPUs(), j.MaxGPUs(), func(gpus int) float64 { return o.costs.Speedup(j.Job, gpus) }
	if c, ok := j.Progress().(adaptive); ok {
		c.Adapt()
		minGPUs, maxGPUs, rate = 1, c.ScaleLimit(), c.Goodput
	}
	fair := rate(max(1, (gpus+jobs-1)/jobs))
	age, lost := v.Now()-j.Submit, sim.Time(j.Preemptions+j.Migrations)*o.restart
	restartFactor := float64(max(0, age-lost)) / float64(age+o.restart)
	cost := make([]float64, min(maxGPUs, gpus)+1)
	for k := range cost {
		speedup := 0.0
		if k >= minGPUs {
			speedup = rate(k) / fair
		}
		if k != len(j.Alloc) {
			speedup *= restartFactor
		}
		cost[k] = 1 / (speedup + 0.004)
	}
	return cost
}

// interferenceAvoider places jobs like [Pack] but, where possible, keeps multi-node jobs on
// disjoint nodes so that they do not contend for NICs.
type interferenceAvoider struct {
	at    sim.Time // time of the pass for which nodes is valid
	nodes []bool   // whether each node hosts a multi-node job
}

func (ia *interferenceAvoider) find(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	if v.Now() != ia.at {
		ia.at, ia.nodes = v.Now(), make([]bool, len(v.Cluster().Nodes))
		for _, j := range v.Running() {
			if !pool.Contains(j.Alloc[0]) { // the job keeps its allocation
				ia.mark(v, j.Alloc)
			}
		}
	}
	nodes := nodesByFree(v, pool, -1)
	if c.GPUs > pool.OnNode(nodes[0]) {
		nodes = slices.DeleteFunc(nodes, func(n int) bool { return ia.nodes[n] })
	}
	alloc := takeFrom(v, pool, c, nodes, unlimited)
	if alloc == nil {
		alloc = Pack.Find(v, pool, c)
	}
	ia.mark(v, alloc)
	return alloc
}

// mark records the nodes of alloc if it spans more than one.
func (ia *interferenceAvoider) mark(v *sim.View, alloc []sim.GPU) {
	for _, g := range alloc {
		if n, first := v.Cluster().NodeOf(g), v.Cluster().NodeOf(alloc[0]); n != first {
			ia.nodes[n], ia.nodes[first] = true, true
		}
	}
}
