package planner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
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
	}
	if shape.Order != nil {
		position.Ring = slices.Index(shape.Order, rank)
	}
	if shape.Rails != nil {
		position.Rail = shape.Rails[rank]
	}
	if shape.Places != nil {
		position.Socket = shape.Places[rank].Socket
		position.Cache = shape.Places[rank].Cache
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

// Describe sets the size, the algorithm and the plan of o from the fingerprint of a recent call. That spares
// the calls themselves from publishing them. It leaves unchanged what it cannot determine.
func (p *Planner) Describe(o *observe.Operation, f *wire.Fingerprint) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for key, t := range p.templates {
		known := &t.fingerprint
		matches := known.Collective == f.Collective && known.Caller == f.Caller && known.Plan == f.Plan
		if !matches {
			continue
		}

		// The hash of a plan does not tell whether it runs as a Bruck allgather, but the size class does.
		size, total := p.sizes(t.program.Schedule, f)
		hasNoSizeClass := key.uneven && key.collective.HasPairBlocks()
		if hasNoSizeClass || key.bytes == tuner.SizeClass(total) {
			o.Bytes = size
			o.Algorithm = t.choice.Algorithm
			o.Plan = t.plan
			return
		}
	}
}

// sizes is the inverse of Call.setLengths. It returns the bytes in the larger of this rank's buffers, or 0
// if they are unknown, and the bytes in all blocks.
func (p *Planner) sizes(sched *schedule.Schedule, f *wire.Fingerprint) (size, total int) {
	if f.CountsHash == 0 {
		l := sched.Layout(1, int(f.Bytes))
		return max(l.SourceLen(p.cfg.Rank), l.ResultLen(p.cfg.Rank)), l.TotalLen()
	}

	// The counts are not part of the fingerprint, only their sum.
	total = int(f.Bytes)
	hasOnlyOwnBlock := sched.Collective.Rooted() && sched.Root != p.cfg.Rank
	if hasOnlyOwnBlock || sched.Collective.HasPairBlocks() {
		return 0, total
	}
	return total, total
}
