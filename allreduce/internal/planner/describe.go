package planner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/observe"
)

// Position returns the place of this rank in the shape that all plans of the group have.
func (p *Planner) Position() observe.Position {
	rank := p.cfg.Rank
	shape := p.cfg.Query.Network.Shape(tuner.Ring, 0)

	position := observe.Position{
		Host:   slices.IndexFunc(shape.Hosts, func(ranks []int) bool { return slices.Contains(ranks, rank) }),
		Ring:   rank,
		Shared: shape.Shared,
		Site:   p.cfg.Query.Network.SiteOf(rank),
	}
	if shape.Order != nil {
		position.Ring = slices.Index(shape.Order, rank)
	}
	if shape.Rails != nil {
		position.Rail = shape.Rails[rank]
	}
	return position
}

// describePlan returns the plan of t in the form that records have.
func (t *template) describePlan() *observe.Plan {
	sched := t.program.Schedule
	return &observe.Plan{
		Collective: sched.Collective.String(),
		Name:       sched.Name,
		Root:       sched.Root,
		Reordered:  sched.Order != nil,
		Bruck:      t.choice.Bruck,
	}
}

// describe sets compiled.Entry, except for its hash, from the call, its job and its template t.
func (compiled *CompiledCall) describe(t *template) {
	c := &compiled.Call
	j := &compiled.Job
	e := &compiled.Entry

	e.Template = &t.Template
	e.Fingerprint = t.Fingerprint
	c.setLengths(&e.Fingerprint, &j.Layout)
	e.WithinHost = j.Method.WithinHost
	e.Sent = c.Counts
	e.Received = c.RecvCounts
	e.ElemSize = j.Layout.Elem

	e.Size = j.Size()
	e.Bytes = max(j.SourceLen, j.ResultLen)
	e.TallyBytes = e.Bytes
	if c.Collective.Rooted() && c.Collective.HasBlocks() { // only the root has all blocks
		e.TallyBytes = j.Layout.TotalLen()
	}
}
