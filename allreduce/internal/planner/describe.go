package planner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/record"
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

// describe sets e to the description of c, whose template is t and whose lengths are l.
func (t *template) describe(e *record.Collective, c *Call, l *lengths) {
	e.Template = &t.Template
	e.WithinHost = t.withinHost
	e.Bytes = max(l.source, l.result)
	e.TallyBytes = e.Bytes
	if c.Collective.Rooted() { // only the root may have all blocks
		e.TallyBytes = l.total
	}

	e.Size = l.total
	if c.Collective.GathersBlocks() {
		e.Size = l.longest
	}

	// The fingerprint has only lengths that all ranks know. Its CountsHash is nonzero exactly if there are counts.
	e.ReceivedEnds = nil
	switch {
	case c.RecvCounts != nil: // compared pair by pair; see job.Job.PutFingerprint
		e.Length = 0
		e.CountsHash = 1
		e.Size = e.Bytes
		e.SentEnds = l.ends
		e.ReceivedEnds = l.recvEnds
	case c.Counts != nil:
		e.Length = uint64(l.total)
		e.CountsHash = uint32(hashCounts(c.Counts)) | 1
	default:
		e.Length = uint64(l.longest)
		e.CountsHash = 0
	}
	e.Hash = wire.HashLengths(t.hash, e.Length, e.CountsHash)
}
