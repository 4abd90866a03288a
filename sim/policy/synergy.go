package policy

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var synergy = Row{Name: "synergy", About: "jobs that go faster with more CPUs or memory get them from those that do not",
	Source: "J. Mohan and others, Looking Beyond GPUs for DNN Scheduling on Multi-Tenant Clusters, 2022",
	Options: []Option{{"order", "fifo", "who comes first: fifo, las, srtf, or ftf, whose end is latest by what the job takes alone"},
		{"alloc", "tune", "CPUs and memory: tune, what jobs want where it is there, or fair, in proportion to their GPUs"},
		{"round", "5m", "how often it looks"}},
	Make: func(s *Setup) sim.Scheduler {
		r := &rations{fair: s.Text("alloc") == "fair", round: s.Span("round"), literal: s.As == "synergy"}
		if !r.fair && s.Text("alloc") != "tune" {
			s.wrong("alloc", "tune or fair")
		}
		p := &Policy{Preemption: Preemption{"everyone, with CPUs and memory", r.run}, Wake: Rounds(r.round)}
		if r.literal {
			p.Placement = FirstFree
		}
		p.Order = map[string]Order{
			"fifo": Submitted,
			"las":  ranked("least GPU time attained", func(_ *sim.View, a *sim.Active) float64 { return float64(a.Served()) }),
			"srtf": ranked("least time left", r.left),
			"ftf":  ranked("latest by the time alone", r.lateness),
		}[s.Text("order")]
		if p.Order.Sort == nil {
			s.wrong("order", "fifo, las, srtf or ftf")
		}
		return p
	}}

// rations plans each round anew: which jobs run, and what each has of the CPUs and the memory of its nodes.
type rations struct {
	fair  bool // all jobs are modest
	round sim.Time
	// literal is as in the authors' program: a round has only whole steps, jobs do not stay where they are, ftf begins with those who are best
	// off, and who was modest in the last round counts as if that were for ever.
	literal bool
	humble  map[*sim.Active]bool // who ran in the last round, and whether as a modest one

	p     *Policy
	v     *sim.View
	room  *sim.Room // the GPUs that the plan has left
	nodes []stock   // what else it has left
}

// goods are CPUs and GB of memory.
type goods struct{ cpus, memory float64 }

// stock is what a node has left, and who is there.
type stock struct {
	goods
	guests []*guest
}

// guest is a job in the plan. A modest one has only the same part of a node's goods as of its GPUs, others have what they want.
type guest struct {
	sim.Decision
	modest bool
}

func (r *rations) run(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	r.begin(p, v, claims)
	humble := map[*sim.Active]bool{} // who is in the plan, and whether as a modest one
	var plan []*guest
	for _, c := range r.choose(claims) {
		if g := r.settle(c); g != nil {
			plan = append(plan, g)
			humble[c.Active] = false
		}
	}
	for _, c := range claims {
		if _, planned := humble[c.Active]; !planned && !c.Waits() {
			decisions = append(decisions, sim.Decision{Job: c.Active})
		}
	}
	for _, g := range plan {
		humble[g.Job] = g.modest
		g.Share = r.pace(g)
		if p.Launch.Share != nil {
			g.Share *= p.Launch.Share(v, g.Job)
		}
		decisions = append(decisions, g.Decision)
	}
	r.humble = humble
	return decisions
}

// begin empties the cluster for the plan.
func (r *rations) begin(p *Policy, v *sim.View, claims []Claim) {
	r.p, r.v, r.room = p, v, v.Room().Clone()
	for _, c := range claims {
		r.room.Give(c.On)
	}
	r.nodes = make([]stock, len(v.Cluster().Nodes))
	for n := range r.nodes {
		r.nodes[n].goods = r.whole(n)
	}
}

// whole is all that a node has. Nodes that do not count something have enough of it.
func (r *rations) whole(n int) goods {
	node := &r.v.Cluster().Nodes[n]
	g := goods{node.CPUs, node.MemoryGB}
	if g.cpus == 0 {
		g.cpus = math.Inf(1)
	}
	if g.memory == 0 {
		g.memory = math.Inf(1)
	}
	return g
}

// choose takes the first jobs for which there are enough GPUs. Those that stay where they are come first in the plan, then large ones.
func (r *rations) choose(claims []Claim) (chosen []Claim) {
	left := r.room.Total()
	for _, c := range claims {
		if c.GPUs <= left {
			left -= c.GPUs
			chosen = append(chosen, c)
		} else if r.v.Explains(c.Active) {
			r.v.Explain(c.Active, fmt.Sprintf("it wants %d GPUs, and those who come first leave %d", c.GPUs, left))
		}
	}
	slices.SortStableFunc(chosen, func(a, b Claim) int {
		return cmp.Or(boolean(r.stays(b))-boolean(r.stays(a)), b.GPUs-a.GPUs)
	})
	return chosen
}

// stays says that a job keeps its GPUs if it runs in this round, too.
func (r *rations) stays(c Claim) bool { return !c.Waits() && !r.literal }

// settle finds a place for a job: with all that it wants, else as a modest one, else where others become modest for it.
func (r *rations) settle(c Claim) *guest {
	if !r.fair {
		if g := r.find(c, false); g != nil {
			return g
		}
	}
	if g := r.find(c, true); g != nil {
		return g
	}
	r.relieve(c)
	return r.find(c, true)
}

// find finds GPUs with enough beside them.
func (r *rations) find(c Claim, modest bool) *guest {
	g := &guest{sim.Decision{Job: c.Active, On: c.On}, modest}
	if r.stays(c) {
		for _, s := range r.v.Cluster().Spots(c.On) {
			if r.enough(c.Job, s.Node, modest) < s.GPUs {
				return nil
			}
		}
		r.room.Take(c.On)
	} else {
		var short []sim.GPU
		for n := range r.nodes {
			short = r.room.Pick(short, n, max(0, r.room.On(n)-r.enough(c.Job, n, modest)))
		}
		g.Decision, _ = r.p.place(r.v, r.room, c)
		r.room.Give(short)
	}
	if g.On == nil {
		return nil
	}
	r.charge(g, -1)
	for _, s := range r.v.Cluster().Spots(g.On) {
		r.nodes[s.Node].guests = append(r.nodes[s.Node].guests, g)
	}
	return g
}

// enough is beside how many GPUs a node has left what a job wants.
func (r *rations) enough(j *sim.Job, n int, modest bool) int {
	want, has := r.ration(j, n, modest), r.nodes[n]
	gpus := r.v.Cluster().Nodes[n].GPUs
	for gpus > 0 && (has.cpus < want.cpus*float64(gpus)-1e-9 || has.memory < want.memory*float64(gpus)-1e-9) {
		gpus--
	}
	return gpus
}

// ration is what a job has on a node for each GPU.
func (r *rations) ration(j *sim.Job, n int, modest bool) goods {
	all, gpus := r.whole(n), float64(r.v.Cluster().Nodes[n].GPUs)
	if !modest {
		gpus = min(gpus, float64(j.GPUs))
	}
	return goods{min(j.CPUs, all.cpus/gpus), min(j.MemoryGB, all.memory/gpus)}
}

// charge takes a job's rations from its nodes, or gives them back with sign 1.
func (r *rations) charge(g *guest, sign float64) {
	for _, s := range r.v.Cluster().Spots(g.On) {
		has, gpus := r.ration(g.Job.Job, s.Node, g.modest), sign*float64(s.GPUs)
		r.nodes[s.Node].cpus += gpus * has.cpus
		r.nodes[s.Node].memory += gpus * has.memory
	}
}

// relieve makes others modest until there is enough for a modest job where it will be. Jobs on one node come first, and of these those with the
// most.
func (r *rations) relieve(c Claim) {
	for _, s := range r.target(c) {
		guests := r.nodes[s.Node].guests
		slices.SortStableFunc(guests, func(a, b *guest) int {
			x, y := r.ration(a.Job.Job, s.Node, a.modest), r.ration(b.Job.Job, s.Node, b.modest)
			return cmp.Or(len(r.v.Cluster().Spots(a.On))-len(r.v.Cluster().Spots(b.On)), cmp.Compare(y.cpus, x.cpus), cmp.Compare(y.memory, x.memory))
		})
		for _, g := range guests {
			if r.enough(c.Job, s.Node, true) >= s.GPUs {
				break
			}
			r.charge(g, 1)
			g.modest = true
			r.charge(g, -1)
		}
	}
}

// target is where a job stays, else the fullest node that has enough GPUs, else the fullest nodes.
func (r *rations) target(c Claim) (spots []sim.Spot) {
	if r.stays(c) {
		return r.v.Cluster().Spots(c.On)
	}
	nodes, left := sorted(r.v, r.room, 1), c.GPUs
	if i := slices.IndexFunc(nodes, func(n int) bool { return r.room.On(n) >= c.GPUs }); i >= 0 {
		return []sim.Spot{{Node: nodes[i], GPUs: c.GPUs}}
	}
	for _, n := range nodes {
		gpus := min(left, r.room.On(n))
		left -= gpus
		spots = append(spots, sim.Spot{Node: n, GPUs: gpus})
	}
	return spots
}

// pace is how fast a job goes with its rations.
func (r *rations) pace(g *guest) float64 {
	pace, j := 1.0, g.Job.Job
	for _, s := range r.v.Cluster().Spots(g.On) {
		pace = min(pace, r.paceOn(j, s.Node, g.modest))
	}
	if r.literal && j.Steps > 0 {
		steps := r.round.Seconds() / (j.Work.Seconds() / float64(j.Steps)) // in a round, with all that it wants
		pace = math.Floor(pace*steps+1e-6) / steps * (1 + 1e-9)
	}
	return pace
}

// paceOn is how fast a job goes on a node. It grows in a straight line from a modest job's pace to 1, with all that the job wants.
func (r *rations) paceOn(j *sim.Job, n int, modest bool) float64 {
	least, has := r.ration(j, n, true), r.ration(j, n, modest)
	slowest := j.Proportional
	if slowest == 0 {
		slowest = min(1-missing(0, least.cpus, j.CPUs), 1-missing(0, least.memory, j.MemoryGB))
	}
	return 1 - (1-slowest)*max(missing(least.cpus, has.cpus, j.CPUs), missing(least.memory, has.memory, j.MemoryGB))
}

// missing is which part of the way from least to want is beyond has.
func missing(least, has, want float64) float64 {
	if want <= least {
		return 0
	}
	return (want - has) / (want - least)
}

// left is how long a job still runs with its usual rations. Here, nodes count as if they were like the first one.
func (r *rations) left(v *sim.View, a *sim.Active) float64 {
	r.v = v
	return float64(a.Remaining()) / r.paceOn(a.Job, 0, r.fair || r.literal && r.humble[a])
}

// lateness orders jobs by when they will end, from their submission, by what they take as modest ones alone.
func (r *rations) lateness(v *sim.View, a *sim.Active) float64 {
	ratio := (float64(v.Now()-a.Submit) + r.left(v, a)) * r.paceOn(a.Job, 0, true) / alone(a)
	if r.literal {
		return ratio
	}
	return -ratio
}
