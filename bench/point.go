package bench

import (
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/reduce"
)

// point is one row of the benchmark. TotalLen and Count of its Layout are the size and count
// columns; both are zero for a barrier.
type point struct {
	schedule.Layout
	typ reduce.Type // zero for a barrier
	op  reduce.Op   // zero for collectives that do not reduce
}

// points returns the rows in table order. Sizes are rounded down to a whole number of elements per
// block. Sizes that become duplicates and operators not defined for a type are skipped.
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

// operators returns the configured operators defined for t, or a single zero Op if the collective
// does not reduce.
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

// series returns a copy of p for each size.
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

// root returns the root rank, or -1 if the collective has none.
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

// work estimates the cost of one iteration in bytes, counting the fixed latency as 64 KiB.
func (p *point) work() int { return 64<<10 + p.TotalLen() }
