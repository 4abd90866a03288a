package policy

// This file connects a Policy to its backlog.

import (
	"iter"
	"reflect"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// parking gives p a backlog and returns p. The order must describe p.Order, and p.Preemption must find the
// queued jobs with [Policy.inOrder].
func (p *Policy) parking(order steadyOrder) *Policy {
	p.setDefaults()
	p.backlog = backlog{
		owner:   p,
		order:   order,
		sort:    reflect.ValueOf(p.Order.Sort),
		run:     reflect.ValueOf(p.Preemption.Run),
		byKey:   map[classKey]*jobClass{},
		classOf: map[*sim.JobState]*jobClass{},
	}
	return p
}

// inOrder yields the claims of a pass in priority order, including the wanted ones of the backlog; see
// [backlog.merge].
func (p *Policy) inOrder(claims []Claim, wanted func(Claim) bool) iter.Seq2[Claim, []Claim] {
	classes := p.backlog.classes
	if p.backlog.order.merges {
		classes = nil
	}
	return p.backlog.merge(classes, claims, wanted)
}

// unparkStarted lists the parked jobs that the decisions start.
func (p *Policy) unparkStarted(v *sim.View, decisions []sim.Decision) {
	for _, d := range decisions {
		if d.Job.Waiting() && d.Alloc != nil {
			p.unpark(v, d.Job)
		}
	}
}

// unpark moves j to its place in p.jobs if it is parked.
func (p *Policy) unpark(v *sim.View, j *sim.JobState) {
	if wasParked := p.backlog.remove(j); !wasParked {
		return
	}

	i := p.backlog.search(p.jobs, j)
	p.jobs = slices.Insert(p.jobs, i, j)
	if unparked := p.backlog.order.unparked; unparked != nil {
		unparked(v.Now(), j)
	}
}

// unparkUpdated lists the parked jobs that have changed since the previous pass. Such a job has ended, has
// reported progress, or was started by a scheduler that wraps p.
func (p *Policy) unparkUpdated(v *sim.View) {
	for _, j := range v.Updated() {
		p.unpark(v, j)
	}
}

// stopParking lists all jobs for the rest of the simulation.
func (p *Policy) stopParking(v *sim.View) {
	for len(p.backlog.classes) > 0 {
		p.unpark(v, p.backlog.classes[0].jobs.All()[0])
	}
	p.backlog = backlog{}
}
