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
		order: order,
		sort:  reflect.ValueOf(p.Order.Sort),
		run:   reflect.ValueOf(p.Preemption.Run),
		byKey: map[classKey]*jobClass{},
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
		if !d.Job.Waiting() || d.Alloc == nil {
			continue
		}
		wasParked := p.unpark(d.Job)
		if started := p.backlog.order.started; wasParked && started != nil {
			started(v.Now(), d.Job)
		}
	}
}

// unpark moves j from the backlog to its place in p.jobs, and reports whether it was parked.
func (p *Policy) unpark(j *sim.JobState) bool {
	if !p.backlog.remove(j) {
		return false
	}
	i := p.backlog.search(p.jobs, j)
	p.jobs = slices.Insert(p.jobs, i, j)
	return true
}

// stopParking lists all jobs for the rest of the simulation.
func (p *Policy) stopParking() {
	for len(p.backlog.classes) > 0 {
		p.unpark(p.backlog.classes[0].jobs.All()[0])
	}
	p.backlog = backlog{}
}
