package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var drs = Definition{Name: "drs", Description: "urgent jobs take GPUs from elastic ones that are less so, and what is free goes to who can use more",
	Source: "DRAGON (C. Lin and others, 2019) with the priorities of OASiS (Y. Bao and others, 2018), as \"Dynamic resource scheduling\" joins them",
	New: func(*Setup) sim.Scheduler {
		return &Policy{Order: Order{"priority, then size", byPriorityAndSize}, Preemption: Preemption{"GPUs of less urgent elastic jobs", rescale}}
	}}

// byPriorityAndSize puts urgent jobs first, and of these those that want most.
func byPriorityAndSize(_ *sim.View, jobs []*sim.JobState) []Claim {
	slices.SortStableFunc(jobs, func(a, b *sim.JobState) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(b.GPUs, a.GPUs), cmp.Compare(a.Submit, b.Submit))
	})
	return nil
}

// scalingPlan is what jobs are to have.
type scalingPlan struct {
	p     *Policy
	v     *sim.View
	pool  *sim.Pool
	alloc map[*sim.JobState][]sim.GPU
}

// rescale starts who fits, shrinks others for the first in line if that is more urgent than they are, and lets jobs grow into what is left.
func rescale(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	s := &scalingPlan{p, v, v.Free(), map[*sim.JobState][]sim.GPU{}}
	for _, c := range claims {
		if !c.Waiting() {
			s.alloc[c.JobState] = c.Alloc
		}
	}
	for i, c := range claims {
		if s.alloc[c.JobState] == nil && !s.start(c) {
			s.shrink(claims[i+1:], c)
		}
	}
	for _, c := range claims {
		s.grow(c)
	}
	for _, c := range claims {
		if alloc := s.alloc[c.JobState]; !slices.Equal(alloc, c.Alloc) {
			decisions = append(decisions, sim.Decision{Job: c.JobState, Alloc: alloc, Delay: p.Launch.delay(c.JobState)})
		}
	}
	return decisions
}

// start places a job with as many GPUs as it asks for, or else as few as will do.
func (s *scalingPlan) start(c Claim) bool {
	for _, gpus := range slices.Compact([]int{c.JobState.GPUs, c.MinGPUs()}) {
		if gpus > s.pool.Total() {
			continue
		}
		if alloc := s.p.Placement.Find(s.v, s.pool, Claim{JobState: c.JobState, GPUs: gpus}); len(alloc) > 0 {
			s.alloc[c.JobState] = alloc
			return true
		}
	}
	return false
}

// shrink takes GPUs one by one from running jobs that are less urgent, the least first, until c can start. If it never can, all keep theirs.
func (s *scalingPlan) shrink(later []Claim, c Claim) {
	pool, before := s.pool.Clone(), map[*sim.JobState][]sim.GPU{}
	for _, x := range slices.Backward(later) {
		alloc := s.alloc[x.JobState]
		if x.Priority >= c.Priority || alloc == nil {
			continue
		}
		before[x.JobState] = alloc
		for len(alloc) > x.MinGPUs() {
			s.pool.Release(alloc[len(alloc)-1:])
			alloc = slices.Clone(alloc[:len(alloc)-1])
			s.alloc[x.JobState] = alloc
			if s.start(c) {
				return
			}
		}
	}
	s.pool = pool
	for a, alloc := range before {
		s.alloc[a] = alloc
	}
}

// grow gives a running job what is free, up to the most that it can use.
func (s *scalingPlan) grow(c Claim) {
	alloc := s.alloc[c.JobState]
	if alloc == nil {
		return
	}
	if more := min(c.MaxGPUs()-len(alloc), s.pool.Total()); more > 0 {
		s.alloc[c.JobState] = append(slices.Clone(alloc), s.p.Placement.Find(s.v, s.pool, Claim{JobState: c.JobState, GPUs: more})...)
	}
}
