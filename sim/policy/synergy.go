package policy

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var synergy = Definition{Name: "synergy", Description: "jobs that go faster with more CPUs or memory get them from those that do not",
	Source: "J. Mohan and others, Looking Beyond GPUs for DNN Scheduling on Multi-Tenant Clusters, 2022",
	Options: []Option{{"order", "fifo", "who comes first: fifo, las, srtf, or ftf, whose end is latest by what the job takes alone"},
		{"alloc", "tune", "CPUs and memory: tune, what jobs want where it is there, or fair, in proportion to their GPUs"},
		{"round", "5m", "how often it looks"}},
	New: func(s *Setup) sim.Scheduler {
		r := &synergyPlanner{fair: s.Text("alloc") == "fair", round: s.Duration("round"), emulate: s.Emulate == "synergy"}
		if !r.fair && s.Text("alloc") != "tune" {
			s.invalid("alloc", "tune or fair")
		}
		p := &Policy{Preemption: Preemption{"everyone, with CPUs and memory", r.run}, Trigger: Rounds(r.round)}
		if r.emulate {
			p.Placement = FirstFree
		}
		p.Order = map[string]Order{
			"fifo": FIFO,
			"las":  ranked("least GPU time attained", func(_ *sim.View, a *sim.JobState) float64 { return float64(a.GPUTime()) }),
			"srtf": ranked("least time left", r.remaining),
			"ftf":  ranked("latest by the time alone", r.finishTimeRatio),
		}[s.Text("order")]
		if p.Order.Sort == nil {
			s.invalid("order", "fifo, las, srtf or ftf")
		}
		return p
	}}

// synergyPlanner plans each round anew: which jobs run, and what each has of the CPUs and the memory of its nodes.
type synergyPlanner struct {
	fair  bool // all jobs are modest
	round sim.Time
	// emulate is as in the authors' program: a round has only whole steps, jobs do not stay where they are, ftf begins with those who are best
	// off, and who was modest in the last round counts as if that were for ever.
	emulate bool
	capped  map[*sim.JobState]bool // who ran in the last round, and whether as a modest one

	p     *Policy
	v     *sim.View
	pool  *sim.Pool  // the GPUs that the plan has left
	nodes []nodePlan // what else it has left
}

// hostResources are CPUs and GB of memory.
type hostResources struct{ cpus, memory float64 }

// nodePlan is what a node has left, and who is there.
type nodePlan struct {
	hostResources
	jobs []*plannedJob
}

// plannedJob is a job in the plan. A modest one has only the same part of a node's goods as of its GPUs, others have what they want.
type plannedJob struct {
	sim.Decision
	proportional bool
}

func (r *synergyPlanner) run(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	r.begin(p, v, claims)
	capped := map[*sim.JobState]bool{} // who is in the plan, and whether as a modest one
	var plan []*plannedJob
	for _, c := range r.choose(claims) {
		if g := r.allocate(c); g != nil {
			plan = append(plan, g)
			capped[c.JobState] = false
		}
	}
	for _, c := range claims {
		if _, planned := capped[c.JobState]; !planned && !c.Waiting() {
			decisions = append(decisions, sim.Decision{Job: c.JobState})
		}
	}
	for _, g := range plan {
		capped[g.Job] = g.proportional
		g.Speed = r.speed(g)
		if p.Launch.Speed != nil {
			g.Speed *= p.Launch.Speed(v, g.Job)
		}
		decisions = append(decisions, g.Decision)
	}
	r.capped = capped
	return decisions
}

// begin empties the cluster for the plan.
func (r *synergyPlanner) begin(p *Policy, v *sim.View, claims []Claim) {
	r.p, r.v, r.pool = p, v, v.Free().Clone()
	for _, c := range claims {
		r.pool.Release(c.Alloc)
	}
	r.nodes = make([]nodePlan, len(v.Cluster().Nodes))
	for n := range r.nodes {
		r.nodes[n].hostResources = r.capacity(n)
	}
}

// capacity is all that a node has. Nodes that do not count something have enough of it.
func (r *synergyPlanner) capacity(n int) hostResources {
	node := &r.v.Cluster().Nodes[n]
	g := hostResources{node.CPUs, node.MemoryGB}
	if g.cpus == 0 {
		g.cpus = math.Inf(1)
	}
	if g.memory == 0 {
		g.memory = math.Inf(1)
	}
	return g
}

// choose takes the first jobs for which there are enough GPUs. Those that stay where they are come first in the plan, then large ones.
func (r *synergyPlanner) choose(claims []Claim) (chosen []Claim) {
	left := r.pool.Total()
	for _, c := range claims {
		if c.GPUs <= left {
			left -= c.GPUs
			chosen = append(chosen, c)
		} else if r.v.Explaining(c.JobState) {
			r.v.Explain(c.JobState, fmt.Sprintf("it wants %d GPUs, and those who come first leave %d", c.GPUs, left))
		}
	}
	slices.SortStableFunc(chosen, func(a, b Claim) int {
		return cmp.Or(boolToInt(r.stays(b))-boolToInt(r.stays(a)), b.GPUs-a.GPUs)
	})
	return chosen
}

// stays says that a job keeps its GPUs if it runs in this round, too.
func (r *synergyPlanner) stays(c Claim) bool { return !c.Waiting() && !r.emulate }

// allocate finds a place for a job: with all that it wants, else as a modest one, else where others become modest for it.
func (r *synergyPlanner) allocate(c Claim) *plannedJob {
	if !r.fair {
		if g := r.tryPlace(c, false); g != nil {
			return g
		}
	}
	if g := r.tryPlace(c, true); g != nil {
		return g
	}
	r.reclaim(c)
	return r.tryPlace(c, true)
}

// tryPlace finds GPUs with enough beside them.
func (r *synergyPlanner) tryPlace(c Claim, proportional bool) *plannedJob {
	g := &plannedJob{sim.Decision{Job: c.JobState, Alloc: c.Alloc}, proportional}
	if r.stays(c) {
		for _, s := range r.v.Cluster().CountByNode(c.Alloc) {
			if r.supportedGPUs(c.Job, s.Node, proportional) < s.GPUs {
				return nil
			}
		}
		r.pool.Take(c.Alloc)
	} else {
		var unusable []sim.GPU
		for n := range r.nodes {
			unusable = r.pool.Pick(unusable, n, max(0, r.pool.OnNode(n)-r.supportedGPUs(c.Job, n, proportional)))
		}
		g.Decision, _ = r.p.place(r.v, r.pool, c)
		r.pool.Release(unusable)
	}
	if g.Alloc == nil {
		return nil
	}
	r.charge(g, -1)
	for _, s := range r.v.Cluster().CountByNode(g.Alloc) {
		r.nodes[s.Node].jobs = append(r.nodes[s.Node].jobs, g)
	}
	return g
}

// supportedGPUs is beside how many GPUs a node has left what a job wants.
func (r *synergyPlanner) supportedGPUs(j *sim.Job, n int, proportional bool) int {
	want, has := r.perGPU(j, n, proportional), r.nodes[n]
	gpus := r.v.Cluster().Nodes[n].GPUs
	for gpus > 0 && (has.cpus < want.cpus*float64(gpus)-1e-9 || has.memory < want.memory*float64(gpus)-1e-9) {
		gpus--
	}
	return gpus
}

// perGPU is what a job has on a node for each GPU.
func (r *synergyPlanner) perGPU(j *sim.Job, n int, proportional bool) hostResources {
	all, gpus := r.capacity(n), float64(r.v.Cluster().Nodes[n].GPUs)
	if !proportional {
		gpus = min(gpus, float64(j.GPUs))
	}
	return hostResources{min(j.CPUs, all.cpus/gpus), min(j.MemoryGB, all.memory/gpus)}
}

// charge takes a job's rations from its nodes, or gives them back with sign 1.
func (r *synergyPlanner) charge(g *plannedJob, sign float64) {
	for _, s := range r.v.Cluster().CountByNode(g.Alloc) {
		has, gpus := r.perGPU(g.Job.Job, s.Node, g.proportional), sign*float64(s.GPUs)
		r.nodes[s.Node].cpus += gpus * has.cpus
		r.nodes[s.Node].memory += gpus * has.memory
	}
}

// reclaim makes others modest until there is enough for a modest job where it will be. Jobs on one node come first, and of these those with the
// most.
func (r *synergyPlanner) reclaim(c Claim) {
	for _, s := range r.target(c) {
		jobs := r.nodes[s.Node].jobs
		slices.SortStableFunc(jobs, func(a, b *plannedJob) int {
			x, y := r.perGPU(a.Job.Job, s.Node, a.proportional), r.perGPU(b.Job.Job, s.Node, b.proportional)
			return cmp.Or(len(r.v.Cluster().CountByNode(a.Alloc))-len(r.v.Cluster().CountByNode(b.Alloc)), cmp.Compare(y.cpus, x.cpus), cmp.Compare(y.memory, x.memory))
		})
		for _, g := range jobs {
			if r.supportedGPUs(c.Job, s.Node, true) >= s.GPUs {
				break
			}
			r.charge(g, 1)
			g.proportional = true
			r.charge(g, -1)
		}
	}
}

// target is where a job stays, else the fullest node that has enough GPUs, else the fullest nodes.
func (r *synergyPlanner) target(c Claim) (counts []sim.NodeCount) {
	if r.stays(c) {
		return r.v.Cluster().CountByNode(c.Alloc)
	}
	nodes, left := nodesByFree(r.v, r.pool, 1), c.GPUs
	if i := slices.IndexFunc(nodes, func(n int) bool { return r.pool.OnNode(n) >= c.GPUs }); i >= 0 {
		return []sim.NodeCount{{Node: nodes[i], GPUs: c.GPUs}}
	}
	for _, n := range nodes {
		gpus := min(left, r.pool.OnNode(n))
		left -= gpus
		counts = append(counts, sim.NodeCount{Node: n, GPUs: gpus})
	}
	return counts
}

// speed is how fast a job goes with its rations.
func (r *synergyPlanner) speed(g *plannedJob) float64 {
	speed, j := 1.0, g.Job.Job
	for _, s := range r.v.Cluster().CountByNode(g.Alloc) {
		speed = min(speed, r.speedOn(j, s.Node, g.proportional))
	}
	if r.emulate && j.Steps > 0 {
		steps := r.round.Seconds() / (j.Duration.Seconds() / float64(j.Steps)) // in a round, with all that it wants
		speed = math.Floor(speed*steps+1e-6) / steps * (1 + 1e-9)
	}
	return speed
}

// speedOn is how fast a job goes on a node. It grows in a straight line from a modest job's pace to 1, with all that the job wants.
func (r *synergyPlanner) speedOn(j *sim.Job, n int, proportional bool) float64 {
	least, has := r.perGPU(j, n, true), r.perGPU(j, n, proportional)
	slowest := j.ProportionalSpeed
	if slowest == 0 {
		slowest = min(1-shortfall(0, least.cpus, j.CPUs), 1-shortfall(0, least.memory, j.MemoryGB))
	}
	return 1 - (1-slowest)*max(shortfall(least.cpus, has.cpus, j.CPUs), shortfall(least.memory, has.memory, j.MemoryGB))
}

// shortfall is which part of the way from least to want is beyond has.
func shortfall(least, has, want float64) float64 {
	if want <= least {
		return 0
	}
	return (want - has) / (want - least)
}

// remaining is how long a job still runs with its usual rations. Here, nodes count as if they were like the first one.
func (r *synergyPlanner) remaining(v *sim.View, a *sim.JobState) float64 {
	r.v = v
	return float64(a.Remaining()) / r.speedOn(a.Job, 0, r.fair || r.emulate && r.capped[a])
}

// finishTimeRatio orders jobs by when they will end, from their submission, by what they take as modest ones alone.
func (r *synergyPlanner) finishTimeRatio(v *sim.View, a *sim.JobState) float64 {
	ratio := (float64(v.Now()-a.Submit) + r.remaining(v, a)) * r.speedOn(a.Job, 0, true) / idealRunTime(a)
	if r.emulate {
		return ratio
	}
	return -ratio
}
