package bench

import (
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/reduce"
)

// point is one row to measure. Its Layout says what there is to know about the collective:
// Whole is the row's size, and Count what the table shows as such. A barrier's is empty.
type point struct {
	schedule.Layout
	typ reduce.Type // zero for a barrier
	op  reduce.Op   // zero where nothing is reduced
}

// points lists the rows for ranks ranks, in the order of the table. Sizes are
// rounded down to whole elements, and to whole blocks where ranks have blocks;
// a size that this makes equal to the one before is left out. So are operators that
// are not defined for a type.
func (c *Config) points(ranks int) (list []*point) {
	for _, collective := range c.Collectives {
		p := point{Layout: collective.layout(ranks, c.Root)}
		if collective == Barrier {
			list = append(list, &p)
			continue
		}
		for _, p.typ = range c.Types {
			for _, p.op = range c.operators(p.Collective, p.typ) {
				list = append(list, c.series(p)...)
			}
		}
	}
	return list
}

// operators are those that a collective is measured with on elements of type t: the zero
// one if it reduces nothing.
func (c *Config) operators(of schedule.Collective, t reduce.Type) (ops []reduce.Op) {
	if !of.Reduces() {
		return []reduce.Op{{}}
	}
	for _, op := range c.Ops {
		if op.Supports(t) {
			ops = append(ops, op)
		}
	}
	return ops
}

// series lists p at every size.
func (c *Config) series(p point) (list []*point) {
	p.Elem, p.Count = p.typ.Size(), 1
	unit := p.TotalLen()
	for _, size := range c.Sizes.List() {
		next := p
		next.Count = size / unit
		if len(list) == 0 || list[len(list)-1].Count != next.Count {
			list = append(list, &next)
		}
	}
	return list
}

// root is what the table shows as such: -1 where all ranks are alike.
func (p *point) root() int {
	if !p.Collective.Rooted() {
		return -1
	}
	return p.Root
}

func (p *point) typeName() string {
	if p.typ.Size() == 0 {
		return "none"
	}
	return p.typ.String()
}

func (p *point) opName() string {
	if !p.op.Valid() {
		return "none"
	}
	return p.op.String()
}

// work is about how long an iteration takes, in the time that a byte of a long message
// takes: the shortest message takes as long as 64 KiB.
func (p *point) work() int { return 64<<10 + p.TotalLen() }
