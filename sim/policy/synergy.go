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
	New: newSynergy,
}

func newSynergy(s *Setup) sim.Scheduler {
	sp := &synergyPlanner{
		fair:    s.Text("alloc") == "fair",
		round:   s.round("round"),
		emulate: s.Emulate == "synergy",
	}
	if !sp.fair && s.Text("alloc") != "tune" {
		s.invalid("alloc", "tune or fair")
	}

	p := &Policy{
		Preemption: Preemption{Name: "reallocate GPUs, CPUs and memory", Run: sp.run},
		Trigger:    Rounds(sp.round),
	}
	if sp.emulate {
		p.Placement = FirstFree
	}

	switch s.Text("order") {
	case "fifo":
		p.Order = FIFO
		p.parking(steadyOrder{})
	case "las":
		p.Order = ranked("least attained service", attainedService)
		p.parking(steadyOrder{key: attainedService, compare: bySubmission})
	case "srtf":
		p.Order = ranked("shortest remaining time", sp.remainingTime)
		if !sp.emulate { // or the key of a job would still change after its preemption
			p.parking(steadyOrder{key: sp.remainingTime, compare: bySubmission})
		}
	case "ftf":
		p.Order = ranked("finish-time fairness", sp.finishTimeRatio)
	default:
		s.invalid("order", "fifo, las, srtf or ftf")
	}
	return p
}

// A hostShare determines the CPUs and memory that each rank of a job gets.
type hostShare uint8

const (
	fullDemand        hostShare = iota // what the job needs for its full speed, as far as a node has it
	proportionalShare                  // at most the node's resources divided by its GPUs
)

// perGPU returns the resources that each rank of j gets on a node.
func (s hostShare) perGPU(j *sim.Job, node *sim.Node) sim.Resources {
	if s == proportionalShare {
		return node.Share(j, node.GPUs)
	}
	return node.Share(j, min(node.GPUs, j.GPUs))
}

// speed returns j's relative speed with the resources that it gets on a node.
func (s hostShare) speed(j *sim.Job, node *sim.Node) float64 {
	return node.HostSpeed(j, s.perGPU(j, node))
}

// synergyPlanner decides in each round which jobs run and how much CPU and memory they get.
//
// Jobs are selected by their GPUs alone. Each then gets its full demand if that fits, and otherwise
// a proportional share. If even that does not fit, jobs that were placed earlier are cut back to
// their proportional shares. Thus a job can use what its neighbors do not need, but never gets less
// than under proportional allocation.
type synergyPlanner struct {
	fair  bool // limit all jobs to proportional shares
	round sim.Time
	// emulate matches the Synergy simulator: only whole steps count in a round, jobs are placed
	// again every round, the ftf order is reversed, and remaining time is estimated from the
	// previous round's resources.
	emulate bool
	shares  map[*sim.JobState]hostShare // of the jobs in the latest plan

	// State of the current round.
	policy *Policy
	view   *sim.View
	pool   *sim.Pool  // GPUs not yet assigned
	nodes  []nodePlan // indexed by node
}

// nodePlan holds a node's unassigned resources and its planned jobs.
type nodePlan struct {
	spec       *sim.Node
	unassigned sim.Resources
	jobs       []*plannedJob
}

// ranksSupported returns how many of j's ranks the unassigned CPUs and memory can support.
func (n *nodePlan) ranksSupported(j *sim.Job, share hostShare) int {
	if n.spec.GPUSpeed(j) == 0 {
		return 0
	}
	return n.unassigned.Holds(share.perGPU(j, n.spec), n.spec.GPUs)
}

// plannedJob is a job selected for this round.
type plannedJob struct {
	sim.Decision
	share hostShare
	nodes []sim.NodeCount // Alloc, counted by node
}

// perGPU returns the resources that each of the job's ranks gets on a node.
func (pj *plannedJob) perGPU(node *nodePlan) sim.Resources {
	return pj.share.perGPU(pj.Job.Job, node.spec)
}

// run plans one round, starting from an empty cluster.
func (sp *synergyPlanner) run(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	sp.begin(p, v, claims)
	var plan []*plannedJob
	for _, c := range sp.choose(claims) {
		pj := sp.allocate(c)
		if pj != nil {
			plan = append(plan, pj)
		}
	}

	// The shares are final only now, because a later job may have reduced an earlier one's.
	sp.shares = map[*sim.JobState]hostShare{}
	for _, pj := range plan {
		sp.shares[pj.Job] = pj.share
	}

	var decisions []sim.Decision
	for _, c := range claims {
		_, planned := sp.shares[c.JobState]
		if !planned && !c.Waiting() {
			decisions = append(decisions, c.withoutGPUs())
		}
	}
	for _, pj := range plan {
		decisions = append(decisions, sp.decision(pj))
	}
	return decisions
}

// begin starts a new plan with all resources unassigned.
func (sp *synergyPlanner) begin(p *Policy, v *sim.View, claims []Claim) {
	sp.policy = p
	sp.view = v

	sp.pool = v.Free().Clone()
	for _, c := range claims {
		sp.pool.Release(c.Alloc)
	}

	sp.nodes = make([]nodePlan, len(v.Cluster().Nodes))
	for n := range sp.nodes {
		spec := &v.Cluster().Nodes[n]
		sp.nodes[n] = nodePlan{spec: spec, unassigned: spec.Capacity()}
	}
}

// choose selects the highest-priority claims that fit. It returns them in placement order: jobs
// that keep their GPUs first, so that no other job takes these, and then by descending size.
func (sp *synergyPlanner) choose(claims []Claim) []Claim {
	var chosen []Claim
	left := sp.pool.Total()
	fits := func(c Claim) bool { return c.GPUs <= left }
	for c := range sp.policy.inOrder(claims, fits) {
		if fits(c) {
			left -= c.GPUs
			chosen = append(chosen, c)
		} else if sp.view.Explaining(c.JobState) {
			sp.view.Explain(c.JobState, fmt.Sprintf("needs %d GPUs, but higher-priority jobs leave %d", c.GPUs, left))
		}
	}

	slices.SortStableFunc(chosen, func(a, b Claim) int {
		return cmp.Or(trueFirst(sp.stays(a), sp.stays(b)), descending.compare(a.GPUs, b.GPUs))
	})
	return chosen
}

// stays reports whether c keeps its current GPUs if selected.
func (sp *synergyPlanner) stays(c Claim) bool {
	return !c.Waiting() && !sp.emulate
}

// allocate places c with its full demand if possible, and otherwise with a proportional share,
// reclaiming resources from other jobs if necessary. It returns nil if c cannot be placed.
func (sp *synergyPlanner) allocate(c Claim) *plannedJob {
	if !sp.fair {
		if pj := sp.tryPlace(c, fullDemand); pj != nil {
			return pj
		}
	}
	if pj := sp.tryPlace(c, proportionalShare); pj != nil {
		return pj
	}

	for _, nc := range sp.intendedNodes(c) {
		sp.reclaim(&sp.nodes[nc.Node], c.Job, nc.GPUs)
	}
	return sp.tryPlace(c, proportionalShare)
}

// tryPlace adds c to the plan, on nodes with enough CPUs and memory, or returns nil.
func (sp *synergyPlanner) tryPlace(c Claim, share hostShare) *plannedJob {
	var d sim.Decision
	if sp.stays(c) {
		d = sp.keepGPUs(c, share)
	} else {
		d = sp.findGPUs(c, share)
	}
	if d.Alloc == nil {
		return nil
	}

	pj := &plannedJob{Decision: d, share: share, nodes: sp.view.Cluster().CountByNode(d.Alloc)}
	sp.charge(pj)
	for _, nc := range pj.nodes {
		node := &sp.nodes[nc.Node]
		node.jobs = append(node.jobs, pj)
	}
	return pj
}

// keepGPUs takes c's current GPUs from the pool. The decision has no GPUs if their nodes cannot
// support the share.
func (sp *synergyPlanner) keepGPUs(c Claim, share hostShare) sim.Decision {
	for _, nc := range sp.view.Cluster().CountByNode(c.Alloc) {
		if sp.nodes[nc.Node].ranksSupported(c.Job, share) < nc.GPUs {
			return c.withoutGPUs()
		}
	}
	sp.pool.Take(c.Alloc)
	return sim.Decision{Job: c.JobState, Alloc: c.Alloc}
}

// findGPUs lets the policy's placement take GPUs for c from the pool. The decision has no GPUs if
// that fails.
func (sp *synergyPlanner) findGPUs(c Claim, share hostShare) sim.Decision {
	// The pool knows nothing about shares and counts only GPUs. Hide from the placement those that
	// lack the CPUs or memory.
	var hidden []sim.GPU
	for n := range sp.nodes {
		unsupported := sp.pool.OnNode(n) - sp.nodes[n].ranksSupported(c.Job, share)
		hidden = sp.pool.Pick(hidden, n, max(0, unsupported))
	}

	d, _ := sp.policy.placeIn(sp.view, sp.pool, c)
	sp.pool.Release(hidden)
	return d
}

// charge subtracts pj's resources from its nodes, and refund restores them.
func (sp *synergyPlanner) charge(pj *plannedJob) { sp.addToUnassigned(pj, -1) }
func (sp *synergyPlanner) refund(pj *plannedJob) { sp.addToUnassigned(pj, 1) }

func (sp *synergyPlanner) addToUnassigned(pj *plannedJob, sign float64) {
	for _, nc := range pj.nodes {
		node := &sp.nodes[nc.Node]
		perGPU := pj.perGPU(node)
		gpus := sign * float64(nc.GPUs)
		node.unassigned.CPUs += gpus * perGPU.CPUs
		node.unassigned.MemoryGB += gpus * perGPU.MemoryGB
	}
}

// intendedNodes returns the nodes on which to make room for c: its current nodes if it stays,
// otherwise the fullest node that fits it, otherwise several nodes, fullest first.
func (sp *synergyPlanner) intendedNodes(c Claim) []sim.NodeCount {
	if sp.stays(c) {
		return sp.view.Cluster().CountByNode(c.Alloc)
	}

	fullestFirst := nodesByFree(sp.view, sp.pool, ascending)
	for _, n := range fullestFirst {
		if sp.pool.OnNode(n) >= c.GPUs {
			return []sim.NodeCount{{Node: n, GPUs: c.GPUs}}
		}
	}

	var counts []sim.NodeCount
	missing := c.GPUs
	for _, n := range fullestFirst {
		gpus := min(missing, sp.pool.OnNode(n))
		missing -= gpus
		counts = append(counts, sim.NodeCount{Node: n, GPUs: gpus})
	}
	return counts
}

// reclaim limits the jobs on a node to proportional shares until it supports the given number of j's
// ranks. A job is limited on all of its nodes, so reclaim starts with the jobs that span the fewest
// nodes, and among those with the largest consumers.
func (sp *synergyPlanner) reclaim(node *nodePlan, j *sim.Job, ranks int) {
	slices.SortStableFunc(node.jobs, func(a, b *plannedJob) int {
		return cmp.Or(
			cmp.Compare(len(a.nodes), len(b.nodes)),
			cmp.Compare(b.perGPU(node).CPUs, a.perGPU(node).CPUs),
			cmp.Compare(b.perGPU(node).MemoryGB, a.perGPU(node).MemoryGB),
		)
	})

	for _, pj := range node.jobs {
		if node.ranksSupported(j, proportionalShare) >= ranks {
			return
		}
		sp.refund(pj)
		pj.share = proportionalShare
		sp.charge(pj)
	}
}

// decision returns pj's decision, completed with its grants and speed.
func (sp *synergyPlanner) decision(pj *plannedJob) sim.Decision {
	d := pj.Decision
	for _, g := range d.Alloc {
		node := &sp.nodes[sp.view.Cluster().NodeOf(g)]
		d.Grants = append(d.Grants, pj.perGPU(node))
	}

	d.Speed = sp.wholeStepSpeed(pj)
	if launchSpeed := sp.policy.Launch.Speed; launchSpeed != nil {
		d.Speed *= launchSpeed(sp.view, d.Job)
	}
	return d
}

// wholeStepSpeed returns the fraction of pj's speed that remains when only whole steps count in a
// round, as in the Synergy simulator. It returns 1 outside of emulation.
func (sp *synergyPlanner) wholeStepSpeed(pj *plannedJob) float64 {
	j := pj.Job.Job
	if !sp.emulate || j.Steps == 0 {
		return 1
	}

	speed := 1.0
	for _, nc := range pj.nodes {
		speed = min(speed, pj.share.speed(j, sp.nodes[nc.Node].spec))
	}
	stepSeconds := j.Duration.Seconds() / float64(j.Steps)
	stepsPerRound := speed * sp.round.Seconds() / stepSeconds

	// The margins keep floating-point error from dropping a step, or from leaving a job just short
	// of completion at the end of a round.
	const stepMargin, speedMargin = 1e-6, 1e-9
	wholeSteps := math.Floor(stepsPerRound + stepMargin)
	return wholeSteps / stepsPerRound * (1 + speedMargin)
}

// remainingTime estimates j's remaining run time in nanoseconds, assuming that all nodes match the
// first one.
func (sp *synergyPlanner) remainingTime(v *sim.View, j *sim.JobState) float64 {
	share := fullDemand
	wasLimited := sp.emulate && sp.shares[j] == proportionalShare
	if sp.fair || wasLimited {
		share = proportionalShare
	}
	return float64(j.Remaining()) / share.speed(j.Job, &v.Cluster().Nodes[0])
}

// finishTimeRatio returns the sort key for finish-time fairness: the projected JCT divided by the
// run time with a proportional share. It is negated, except in emulation, so the worst sorts first.
func (sp *synergyPlanner) finishTimeRatio(v *sim.View, j *sim.JobState) float64 {
	projectedJCT := float64(v.Now()-j.Submit) + sp.remainingTime(v, j)
	proportionalSpeed := proportionalShare.speed(j.Job, &v.Cluster().Nodes[0])
	ratio := projectedJCT * proportionalSpeed / idealRunTime(j)
	if sp.emulate {
		return ratio
	}
	return -ratio
}
