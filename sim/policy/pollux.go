package policy

import (
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var pollux = Row{Name: "pollux", About: "GPUs go where they add the most goodput, and jobs choose their batch sizes", Options: elasticOptions,
	Source: "A. Qiao and others, Pollux: Co-adaptive Cluster Scheduling for Goodput-Optimized Deep Learning, 2021, with a greedy search",
	Make: func(s *Setup) sim.Scheduler {
		p := s.elastic(Order{"most goodput", (&goodputs{s.Costs, s.Span("restart")}).sort})
		p.Placement = Placement{Name: "apart", Find: (&apart{at: -1}).find}
		return p
	}}

// goodputs is Pollux' order: it makes the harmonic mean of the jobs' speedups large.
type goodputs struct {
	costs   sim.Costs
	restart sim.Time
}

// adaptive is a course whose job can choose its batch size, as those of package goodput can.
type adaptive interface {
	// Adapt lets it.
	Adapt()
	// Reach is with how many GPUs the job knows what to expect.
	Reach() int
	// Goodput is how fast the job expects to be with that many.
	Goodput(gpus int) float64
}

// sort begins with no GPUs for anybody. Large claims come first, as they are the hardest to place.
func (g *goodputs) sort(v *sim.View, jobs []*sim.Active) []Claim {
	left, all := v.GPUs(), make([]growing, len(jobs))
	for i, a := range jobs {
		all[i] = growing{Claim: Claim{Active: a}, cost: g.cost(v, a, left, len(jobs))}
	}
	grow(all, left, left)
	return bySize(all, -1)
}

// cost is the inverse of a's speedup, which compares its goodput with that on a fair share of the GPUs. Other GPUs than now cost a restart, which
// jobs that have had many can afford less.
func (g *goodputs) cost(v *sim.View, a *sim.Active, gpus, jobs int) []float64 {
	fewest, most, rate := a.Fewest(), a.Most(), func(gpus int) float64 { return g.costs.Rate(a.Job, gpus) }
	if c, ok := a.Course().(adaptive); ok {
		c.Adapt()
		fewest, most, rate = 1, c.Reach(), c.Goodput
	}
	fair := rate(max(1, (gpus+jobs-1)/jobs))
	age, lost := v.Now()-a.Submit, sim.Time(a.Stops+a.Moves)*g.restart
	kept := float64(max(0, age-lost)) / float64(age+g.restart)
	cost := make([]float64, min(most, gpus)+1)
	for k := range cost {
		speedup := 0.0
		if k >= fewest {
			speedup = rate(k) / fair
		}
		if k != len(a.On) {
			speedup *= kept
		}
		cost[k] = 1 / (speedup + 0.004)
	}
	return cost
}

// apart packs jobs as [Pack] does, and keeps those that need several nodes from sharing one if it can, so that they do not share its network.
type apart struct {
	at    sim.Time
	nodes []bool // that have a job of several nodes, at that time
}

func (p *apart) find(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	if v.Now() != p.at {
		p.at, p.nodes = v.Now(), make([]bool, len(v.Cluster().Nodes))
		for _, a := range v.Running() {
			if !room.Has(a.On[0]) { // it stays
				p.mark(v, a.On)
			}
		}
	}
	nodes := sorted(v, room, -1)
	if c.GPUs > room.On(nodes[0]) {
		nodes = slices.DeleteFunc(nodes, func(n int) bool { return p.nodes[n] })
	}
	on := along(v, room, c, nodes, all)
	if on == nil {
		on = Pack.Find(v, room, c)
	}
	p.mark(v, on)
	return on
}

// mark notes the nodes of a job if there are several.
func (p *apart) mark(v *sim.View, on []sim.GPU) {
	for _, g := range on {
		if n, first := v.Cluster().NodeOf(g), v.Cluster().NodeOf(on[0]); n != first {
			p.nodes[n], p.nodes[first] = true, true
		}
	}
}
