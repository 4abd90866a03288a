package allreduce

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/tuner"
)

// question is what a choice of an algorithm depends on within a group. It is the
// same on all ranks: where their buffers lie is not part of it.
type question struct {
	collective schedule.Collective
	root       int
	bytes      int
	sums       int // bytes where sums travel, if they are not as many
	commutes   bool
	uneven     bool // blocks have different lengths
}

// pick is an answered question.
type pick struct {
	choice   tuner.Choice
	programs *programs
}

// maxPicks bounds how many answers are remembered.
const maxPicks = 4096

// pick answers q, from memory if it has been asked before.
func (g *Group) pick(q question) (*pick, error) {
	if p := g.picks[q]; p != nil {
		return p, nil
	}
	c, err := g.choose(q)
	if err != nil {
		return nil, err
	}
	programs, err := g.compiled(programKey{q.collective, c.Algorithm, q.root})
	if err != nil {
		return nil, err
	}
	if len(g.picks) >= maxPicks {
		clear(g.picks)
	}
	p := &pick{c, programs}
	g.picks[q] = p
	return p, nil
}

func (g *Group) choose(q question) (tuner.Choice, error) {
	ask := tuner.Query{
		Collective: q.collective, Bytes: q.bytes, SumBytes: q.sums, Ranks: g.cfg.WorldSize,
		Hosts: g.links.perHost(), HostsConsecutive: consecutive(g.links.hosts), Nodes: g.nodes, Shared: g.local != nil || g.links.memory != "",
		Commutative: q.commutes, Uneven: q.uneven, RankOrder: g.cfg.Reproducible != Off, Algorithm: g.cfg.Algorithm,
	}
	c, err := g.profile.Choose(ask)
	if err != nil && ask.Algorithm != "auto" { // the named one is not for this collective or operator
		ask.Algorithm = "auto"
		c, err = g.profile.Choose(ask)
	}
	if err != nil {
		return c, fmt.Errorf("%w: %w", ErrNotSupported, err)
	}
	return c, nil
}

// consecutive says that every host's ranks follow one another.
func consecutive(hosts [][]int) bool {
	return !slices.ContainsFunc(hosts, func(h []int) bool { return h[len(h)-1]-h[0] != len(h)-1 })
}

// Explain says which algorithm the group runs r with, what it is expected to
// take, and why. It is the same on all ranks.
func (g *Group) Explain(r Request) (tuner.Choice, error) {
	if err := g.lock(); err != nil {
		return tuner.Choice{}, err
	}
	defer g.mu.Unlock()
	l, err := g.layoutOf(&r)
	if err != nil {
		return tuner.Choice{}, err
	}
	p, err := g.pick(g.questionOf(&r, &l))
	if err != nil {
		return tuner.Choice{}, err
	}
	return p.choice, nil
}

// questionOf is the question that r poses, whose layout is l.
func (g *Group) questionOf(r *Request, l *schedule.Layout) question {
	q := question{collective: r.Collective, root: l.Root, bytes: l.TotalLen(), commutes: true}
	if r.Collective.Reduces() {
		q.commutes = r.Op.Commutative()
		if wide := r.Op.Accumulator(r.Type).Size(); wide != r.Type.Size() {
			q.sums = q.bytes / r.Type.Size() * wide
			if _, scaled := r.Op.Factor(); scaled { // which nothing travels without
				q.bytes = q.sums
			}
		}
	}
	if q.uneven = l.BlockEnds != nil; q.uneven && r.Collective.HasPairBlocks() { // which no two ranks need know alike
		q.bytes = 0
	}
	return q
}
