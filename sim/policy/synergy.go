package policy

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var synergy = Definition{
	Name:        "synergy",
	Description: "allocates CPUs and memory according to each job's sensitivity to them",
	Source:      "J. Mohan et al., Looking Beyond GPUs for DNN Scheduling on Multi-Tenant Clusters, 2022",
	Options: []Option{
		{"order", "fifo", "job order: fifo, las, srtf or ftf (finish-time fairness)"},
		{"alloc", "tune", "CPU and memory allocation: tune (by demand) or fair (GPU-proportional)"},
		{"round", "5m", "scheduling interval"},
	},
	New: func(s *Setup) sim.Scheduler {
		r := &synergyPlanner{fair: s.Text("alloc") == "fair", round: s.Duration("round"), emulate: s.Emulate == "synergy"}
		if !r.fair && s.Text("alloc") != "tune" {
			s.invalid("alloc", "tune or fair")
		}
		p := &Policy{Preemption: Preemption{"reallocate GPUs, CPUs and memory", r.run}, Trigger: Rounds(r.round)}
		if r.emulate {
			p.Placement = FirstFree
		}
		p.Order = map[string]Order{
			"fifo": FIFO,
			"las":  ranked("least attained service", func(_ *sim.View, a *sim.JobState) float64 { return float64(a.GPUTime()) }),
			"srtf": ranked("shortest remaining time", r.remaining),
			"ftf":  ranked("finish-time fairness", r.finishTimeRatio),
		}[s.Text("order")]
		if p.Order.Sort == nil {
			s.invalid("order", "fifo, las, srtf or ftf")
		}
		return p
	},
}

// synergyPlanner decides in each round which jobs run and how much CPU and memory they get.
type synergyPlanner struct {
	fair  bool // limit all jobs to GPU-proportional shares
	round sim.Time
	// emulate matches the Synergy simulator: only whole steps count in a round, jobs are placed
	// again every round, the ftf order is reversed, and remaining time is estimated from the
	// previous round's resources.
	emulate bool
	capped  map[*sim.JobState]bool // jobs limited to a proportional share in the last round

	p     *Policy
	v     *sim.View
	pool  *sim.Pool  // GPUs not yet assigned in this round
	nodes []nodePlan // indexed by node
}

// hostResources is a number of CPUs and an amount of memory in GB.
type hostResources struct{ cpus, memory float64 }

// nodePlan holds a node's unassigned resources and its planned jobs.
type nodePlan struct {
	hostResources
	jobs []*plannedJob
}

// plannedJob is a job selected for this round. It gets its full CPU and memory demand unless
// proportional limits it to a GPU-proportional share.
type plannedJob struct {
	sim.Decision
	proportional bool
}

func (r *synergyPlanner) run(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	r.begin(p, v, claims)
	capped := map[*sim.JobState]bool{} // has an entry for every planned job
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

// begin starts a new plan with all resources unassigned.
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

// capacity returns node n's total resources. Unspecified resources are infinite.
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

// choose selects the highest-priority claims that fit. It returns them in placement order: jobs
// that keep their GPUs first, then by descending size.
func (r *synergyPlanner) choose(claims []Claim) (chosen []Claim) {
	left := r.pool.Total()
	for _, c := range claims {
		if c.GPUs <= left {
			left -= c.GPUs
			chosen = append(chosen, c)
		} else if r.v.Explaining(c.JobState) {
			r.v.Explain(c.JobState, fmt.Sprintf("needs %d GPUs, but higher-priority jobs leave %d", c.GPUs, left))
		}
	}
	slices.SortStableFunc(chosen, func(a, b Claim) int {
		return cmp.Or(boolToInt(r.stays(b))-boolToInt(r.stays(a)), b.GPUs-a.GPUs)
	})
	return chosen
}

// stays reports whether c keeps its current GPUs if selected.
func (r *synergyPlanner) stays(c Claim) bool { return !c.Waiting() && !r.emulate }

// allocate places c with its full demand if possible, and otherwise with a proportional share,
// reclaiming resources from other jobs if necessary. It returns nil if c cannot be placed.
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

// tryPlace places c on nodes with enough CPUs and memory, or returns nil.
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

// supportedGPUs returns how many of j's ranks the unassigned CPUs and memory of node n can support.
func (r *synergyPlanner) supportedGPUs(j *sim.Job, n int, proportional bool) int {
	want, has := r.perGPU(j, n, proportional), r.nodes[n]
	gpus := r.v.Cluster().Nodes[n].GPUs
	for gpus > 0 && (has.cpus < want.cpus*float64(gpus)-1e-9 || has.memory < want.memory*float64(gpus)-1e-9) {
		gpus--
	}
	return gpus
}

// perGPU returns the resources that j gets per GPU on node n.
func (r *synergyPlanner) perGPU(j *sim.Job, n int, proportional bool) hostResources {
	all, gpus := r.capacity(n), float64(r.v.Cluster().Nodes[n].GPUs)
	if !proportional {
		gpus = min(gpus, float64(j.GPUs))
	}
	return hostResources{min(j.CPUs, all.cpus/gpus), min(j.MemoryGB, all.memory/gpus)}
}

// charge subtracts (sign -1) or restores (sign 1) g's resources on its nodes.
func (r *synergyPlanner) charge(g *plannedJob, sign float64) {
	for _, s := range r.v.Cluster().CountByNode(g.Alloc) {
		has, gpus := r.perGPU(g.Job.Job, s.Node, g.proportional), sign*float64(s.GPUs)
		r.nodes[s.Node].cpus += gpus * has.cpus
		r.nodes[s.Node].memory += gpus * has.memory
	}
}

// reclaim limits jobs on c's target nodes to proportional shares until c fits. It starts with the
// jobs that span the fewest nodes, and among those with the largest consumers.
func (r *synergyPlanner) reclaim(c Claim) {
	for _, s := range r.target(c) {
		jobs := r.nodes[s.Node].jobs
		slices.SortStableFunc(jobs, func(a, b *plannedJob) int {
			x, y := r.perGPU(a.Job.Job, s.Node, a.proportional), r.perGPU(b.Job.Job, s.Node, b.proportional)
			return cmp.Or(len(r.v.Cluster().CountByNode(a.Alloc))-len(r.v.Cluster().CountByNode(b.Alloc)),
				cmp.Compare(y.cpus, x.cpus), cmp.Compare(y.memory, x.memory))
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

// target returns the nodes intended for c: its current nodes if it stays, otherwise the fullest
// node that fits it, otherwise several nodes, fullest first.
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

// speed returns g's relative speed, which is determined by its slowest node.
func (r *synergyPlanner) speed(g *plannedJob) float64 {
	speed, j := 1.0, g.Job.Job
	for _, s := range r.v.Cluster().CountByNode(g.Alloc) {
		speed = min(speed, r.speedOn(j, s.Node, g.proportional))
	}
	if r.emulate && j.Steps > 0 {
		// Steps per round at full speed.
		steps := r.round.Seconds() / (j.Duration.Seconds() / float64(j.Steps))
		speed = math.Floor(speed*steps+1e-6) / steps * (1 + 1e-9)
	}
	return speed
}

// speedOn returns j's relative speed on node n, interpolated linearly between its speed with a
// proportional share and 1 at full demand.
func (r *synergyPlanner) speedOn(j *sim.Job, n int, proportional bool) float64 {
	least, has := r.perGPU(j, n, true), r.perGPU(j, n, proportional)
	slowest := j.ProportionalSpeed
	if slowest == 0 {
		slowest = min(1-shortfall(0, least.cpus, j.CPUs), 1-shortfall(0, least.memory, j.MemoryGB))
	}
	return 1 - (1-slowest)*max(shortfall(least.cpus, has.cpus, j.CPUs), shortfall(least.memory, has.memory, j.MemoryGB))
}

// shortfall returns 1 if has equals least and 0 if it equals want, and is linear in between.
func shortfall(least, has, want float64) float64 {
	if want <= least {
		return 0
	}
	return (want - has) / (want - least)
}

// remaining estimates a's remaining run time in nanoseconds, assuming that all nodes match node 0.
func (r *synergyPlanner) remaining(v *sim.View, a *sim.JobState) float64 {
	r.v = v
	return float64(a.Remaining()) / r.speedOn(a.Job, 0, r.fair || r.emulate && r.capped[a])
}

// finishTimeRatio returns the sort key for finish-time fairness: the projected JCT divided by the
// run time with a proportional share. It is negated, except in emulation, so the worst sorts first.
func (r *synergyPlanner) finishTimeRatio(v *sim.View, a *sim.JobState) float64 {
	ratio := (float64(v.Now()-a.Submit) + r.remaining(v, a)) * r.speedOn(a.Job, 0, true) / idealRunTime(a)
	if r.emulate {
		return ratio
	}
	return -ratio
}
