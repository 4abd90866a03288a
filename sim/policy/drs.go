package policy

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var drs = Row{Name: "drs", About: "urgent jobs take GPUs from elastic ones that are less so, and what is free goes to who can use more",
	Source: "DRAGON (C. Lin and others, 2019) with the priorities of OASiS (Y. Bao and others, 2018), as \"Dynamic resource scheduling\" joins them",
	Make: func(*Setup) sim.Scheduler {
		return &Policy{Order: Order{"priority, then size", heaviest}, Preemption: Preemption{"GPUs of less urgent elastic jobs", rescale}}
	}}

// heaviest puts urgent jobs first, and of these those that want most.
func heaviest(_ *sim.View, jobs []*sim.Active) []Claim {
	slices.SortStableFunc(jobs, func(a, b *sim.Active) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(b.GPUs, a.GPUs), cmp.Compare(a.Submit, b.Submit))
	})
	return nil
}

// scaling is what jobs are to have.
type scaling struct {
	p    *Policy
	v    *sim.View
	room *sim.Room
	on   map[*sim.Active][]sim.GPU
}

// rescale starts who fits, shrinks others for the first in line if that is more urgent than they are, and lets jobs grow into what is left.
func rescale(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	s := &scaling{p, v, v.Room(), map[*sim.Active][]sim.GPU{}}
	for _, c := range claims {
		if !c.Waits() {
			s.on[c.Active] = c.On
		}
	}
	for i, c := range claims {
		if s.on[c.Active] == nil && !s.start(c) {
			s.shrink(claims[i+1:], c)
		}
	}
	for _, c := range claims {
		s.grow(c)
	}
	for _, c := range claims {
		if on := s.on[c.Active]; !slices.Equal(on, c.On) {
			decisions = append(decisions, sim.Decision{Job: c.Active, On: on, Launch: p.Launch.away(c.Active)})
		}
	}
	return decisions
}

// start places a job with as many GPUs as it asks for, or else as few as will do.
func (s *scaling) start(c Claim) bool {
	for _, gpus := range slices.Compact([]int{c.Active.GPUs, c.Fewest()}) {
		if gpus > s.room.Total() {
			continue
		}
		if on := s.p.Placement.Find(s.v, s.room, Claim{Active: c.Active, GPUs: gpus}); len(on) > 0 {
			s.on[c.Active] = on
			return true
		}
	}
	return false
}

// shrink takes GPUs one by one from running jobs that are less urgent, the least first, until c can start. If it never can, all keep theirs.
func (s *scaling) shrink(later []Claim, c Claim) {
	room, before := s.room.Clone(), map[*sim.Active][]sim.GPU{}
	for _, x := range slices.Backward(later) {
		on := s.on[x.Active]
		if x.Priority >= c.Priority || on == nil {
			continue
		}
		before[x.Active] = on
		for len(on) > x.Fewest() {
			s.room.Give(on[len(on)-1:])
			on = slices.Clone(on[:len(on)-1])
			s.on[x.Active] = on
			if s.start(c) {
				return
			}
		}
	}
	s.room = room
	for a, on := range before {
		s.on[a] = on
	}
}

// grow gives a running job what is free, up to the most that it can use.
func (s *scaling) grow(c Claim) {
	on := s.on[c.Active]
	if on == nil {
		return
	}
	if more := min(c.Most()-len(on), s.room.Total()); more > 0 {
		s.on[c.Active] = append(slices.Clone(on), s.p.Placement.Find(s.v, s.room, Claim{Active: c.Active, GPUs: more})...)
	}
}
