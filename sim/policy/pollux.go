package policy

import (
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var pollux = Definition{Name: "pollux", Description: "GPUs go where they add the most goodput, and jobs choose their batch sizes", Options: elasticOptions,
	Source: "A. Qiao and others, Pollux: Co-adaptive Cluster Scheduling for Goodput-Optimized Deep Learning, 2021, with a greedy search",
	New: func(s *Setup) sim.Scheduler {
		p := s.elastic(Order{"most goodput", (&polluxOrder{s.Costs, s.Duration("restart")}).sort})
		p.Placement = Placement{Name: "apart", Find: (&interferenceAvoider{at: -1}).find}
		return p
	}}

// polluxOrder is Pollux' order: it makes the harmonic mean of the jobs' speedups large.
type polluxOrder struct {
	costs   sim.CostModel
	restart sim.Time
}

// adaptive is a course whose job can choose its batch size, as those of package goodput can.
type adaptive interface {
	// Adapt lets it.
	Adapt()
	// ScaleLimit is with how many GPUs the job knows what to expect.
	ScaleLimit() int
	// Goodput is how fast the job expects to be with that many.
	Goodput(gpus int) float64
}

// sort begins with no GPUs for anybody. Large claims come first, as they are the hardest to place.
func (g *polluxOrder) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	left, all := v.GPUs(), make([]elasticClaim, len(jobs))
	for i, a := range jobs {
		all[i] = elasticClaim{Claim: Claim{JobState: a}, cost: g.cost(v, a, left, len(jobs))}
	}
	grow(all, left, left)
	return bySize(all, -1)
}

// cost is the inverse of a's speedup, which compares its goodput with that on a fair share of the GPUs. Other GPUs than now cost a restart, which
// jobs that have had many can afford less.
func (g *polluxOrder) cost(v *sim.View, a *sim.JobState, gpus, jobs int) []float64 {
	minGPUs, maxGPUs, rate := a.MinGPUs(), a.MaxGPUs(), func(gpus int) float64 { return g.costs.Speedup(a.Job, gpus) }
	if c, ok := a.Progress().(adaptive); ok {
		c.Adapt()
		minGPUs, maxGPUs, rate = 1, c.ScaleLimit(), c.Goodput
	}
	fair := rate(max(1, (gpus+jobs-1)/jobs))
	age, lost := v.Now()-a.Submit, sim.Time(a.Preemptions+a.Migrations)*g.restart
	restartFactor := float64(max(0, age-lost)) / float64(age+g.restart)
	cost := make([]float64, min(maxGPUs, gpus)+1)
	for k := range cost {
		speedup := 0.0
		if k >= minGPUs {
			speedup = rate(k) / fair
		}
		if k != len(a.Alloc) {
			speedup *= restartFactor
		}
		cost[k] = 1 / (speedup + 0.004)
	}
	return cost
}

// interferenceAvoider packs jobs as [Pack] does, and keeps those that need several nodes from sharing one if it can, so that they do not share its network.
type interferenceAvoider struct {
	at    sim.Time
	nodes []bool // that have a job of several nodes, at that time
}

func (p *interferenceAvoider) find(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	if v.Now() != p.at {
		p.at, p.nodes = v.Now(), make([]bool, len(v.Cluster().Nodes))
		for _, a := range v.Running() {
			if !pool.Contains(a.Alloc[0]) { // it stays
				p.mark(v, a.Alloc)
			}
		}
	}
	nodes := nodesByFree(v, pool, -1)
	if c.GPUs > pool.OnNode(nodes[0]) {
		nodes = slices.DeleteFunc(nodes, func(n int) bool { return p.nodes[n] })
	}
	alloc := takeFrom(v, pool, c, nodes, unlimited)
	if alloc == nil {
		alloc = Pack.Find(v, pool, c)
	}
	p.mark(v, alloc)
	return alloc
}

// mark notes the nodes of a job if there are several.
func (p *interferenceAvoider) mark(v *sim.View, alloc []sim.GPU) {
	for _, g := range alloc {
		if n, first := v.Cluster().NodeOf(g), v.Cluster().NodeOf(alloc[0]); n != first {
			p.nodes[n], p.nodes[first] = true, true
		}
	}
}
