package policy

import (
	"cmp"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var drs = Definition{
	Name:        "drs",
	Description: "shrinks lower-priority elastic jobs to start queued jobs, and grows jobs into idle GPUs",
	Source:      "DRAGON (C. Lin et al., 2019) with OASiS priorities (Y. Bao et al., 2018), as in \"Dynamic resource scheduling\"",
	Options: []Option{
		{"shrink", "yes", "shrink lower-priority jobs to start a queued job"},
		{"grow", "yes", "grow jobs into idle GPUs"},
	},
	New: func(s *Setup) sim.Scheduler {
		a := autoscaler{shrinks: s.Bool("shrink"), grows: s.Bool("grow")}
		p := &Policy{
			Order:      sortedFunc("priority, then CPUs and memory", byWeight),
			Preemption: Preemption{Name: "shrink lower-priority jobs", Run: a.rescale},
		}
		return p.parking(steadyOrder{compare: byWeight})
	},
}

// byWeight compares jobs by descending priority, then by the descending sum of their CPUs and
// gigabytes of memory, then by descending GPU count, and then by submission time.
func byWeight(a, b *sim.JobState) int {
	return cmp.Or(
		cmp.Compare(b.Priority, a.Priority),
		cmp.Compare(hostDemand(b), hostDemand(a)),
		cmp.Compare(b.GPUs, a.GPUs),
		cmp.Compare(a.Submit, b.Submit),
	)
}

// hostDemand returns the sum of j's CPUs and gigabytes of memory over all of its ranks.
func hostDemand(j *sim.JobState) float64 {
	return float64(j.GPUs) * (j.CPUs + j.MemoryGB)
}

// An autoscaler resizes running elastic jobs.
type autoscaler struct{ shrinks, grows bool }

// rescale starts queued jobs, shrinking lower-priority jobs if necessary, and then distributes idle
// GPUs among elastic jobs. It never preempts a job. Only the net change of each job becomes a
// decision, so a job that shrinks and grows back onto the same GPUs is not restarted.
func (a autoscaler) rescale(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	plan := &scalingPlan{
		placement: p.Placement,
		view:      v,
		pool:      v.Free(),
		allocs:    make(map[*sim.JobState][]sim.GPU, len(claims)),
	}
	for _, c := range claims {
		if !c.Waiting() {
			plan.allocs[c.JobState] = c.Alloc
		}
	}

	// Shrinking only turns surplus GPUs into free ones, so their sum never grows during the pass.
	highest := highestQueuedPriority(p, claims)
	mayStart := func(c Claim) bool {
		minGPUs := min(c.GPUs, c.MinGPUs())
		if surplus := plan.surplus(claims, highest); a.shrinks && surplus > 0 {
			return minGPUs <= plan.pool.Total()+surplus
		}
		return hasUsable(plan.pool.For(c.Job), minGPUs)
	}

	running := make([]Claim, 0, len(claims))
	for c, later := range p.inOrder(claims, mayStart) {
		runs := !c.Waiting() || plan.start(c)
		if !runs && a.shrinks {
			runs = plan.startByShrinking(c, later)
		}
		if runs {
			running = append(running, c)
		}
	}
	if a.grows {
		for _, c := range running {
			plan.grow(c)
		}
	}

	var decisions []sim.Decision
	for _, c := range running {
		alloc := plan.allocs[c.JobState]
		if !slices.Equal(alloc, c.Alloc) {
			decisions = append(decisions, p.Launch.decision(v, c.JobState, alloc))
		}
	}
	return decisions
}

// highestQueuedPriority returns the priority of the first queued job, or 0 if there is none.
func highestQueuedPriority(p *Policy, claims []Claim) float64 {
	for c := range p.inOrder(claims, func(Claim) bool { return true }) {
		if c.Waiting() {
			return c.Priority
		}
	}
	return 0
}

// scalingPlan holds the tentative allocations of one scheduling pass. They start out as the jobs'
// own slices, which belong to the simulation, so they are cloned before they are resized.
type scalingPlan struct {
	placement Placement
	view      *sim.View
	pool      *sim.Pool
	allocs    map[*sim.JobState][]sim.GPU
}

// find takes the given number of GPUs for c's job from the pool, like [Placement.Find].
func (s *scalingPlan) find(c Claim, gpus int) []sim.GPU {
	return s.placement.Find(s.view, s.pool, Claim{JobState: c.JobState, GPUs: gpus})
}

// start tries to place c at its requested size and then at its minimum size. It reports whether it
// succeeded.
func (s *scalingPlan) start(c Claim) bool {
	sizes := slices.Compact([]int{c.Job.GPUs, c.MinGPUs()})
	for _, gpus := range sizes {
		if gpus > s.pool.For(c.Job).Usable() {
			continue
		}
		alloc := s.find(c, gpus)
		if len(alloc) > 0 {
			s.allocs[c.JobState] = alloc
			return true
		}
	}
	return false
}

// surplus returns the number of GPUs that the jobs below a priority hold beyond their minimum. claims must be
// sorted by descending priority.
func (s *scalingPlan) surplus(claims []Claim, priority float64) int {
	gpus := 0
	for _, victim := range slices.Backward(claims) {
		if victim.Priority >= priority {
			break
		}
		gpus += max(0, len(s.allocs[victim.JobState])-victim.MinGPUs())
	}
	return gpus
}

// startByShrinking takes one GPU at a time from the later jobs that have a lower priority, lowest
// first, until c starts. If c still does not fit, the plan is rolled back. It reports whether c starts.
func (s *scalingPlan) startByShrinking(c Claim, later []Claim) bool {
	savedPool := s.pool.Clone()
	savedAllocs := map[*sim.JobState][]sim.GPU{}

	for _, victim := range slices.Backward(later) {
		alloc := s.allocs[victim.JobState]
		if victim.Priority >= c.Priority || alloc == nil {
			continue
		}
		savedAllocs[victim.JobState] = alloc

		for len(alloc) > victim.MinGPUs() {
			last := len(alloc) - 1
			s.pool.Release(alloc[last:])
			alloc = slices.Clone(alloc[:last])
			s.allocs[victim.JobState] = alloc
			if started := s.start(c); started {
				return true
			}
		}
	}

	s.pool = savedPool
	maps.Copy(s.allocs, savedAllocs)
	return false
}

// grow adds free GPUs to a running job, up to its maximum size.
func (s *scalingPlan) grow(c Claim) {
	alloc := s.allocs[c.JobState]
	usable := s.pool.For(c.Job).Usable()
	more := min(c.MaxGPUs()-len(alloc), usable)
	if more > 0 {
		added := s.find(c, more)
		s.allocs[c.JobState] = append(slices.Clone(alloc), added...)
	}
}
