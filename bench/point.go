package bench

import (
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/reduce"
)

// A point is one row of the benchmark: an operation with a type, an operator and a size. It is the
// same on all ranks.
type point struct {
	*definition
	ranks int
	root  int         // 0 if the operation has none
	typ   reduce.Type // zero for a barrier
	op    reduce.Op   // as configured; zero if the operation does not reduce
	count int         // number of elements; per block if the collective has blocks

	// payloadBytes is the amount of data in one iteration, from which the bandwidth is computed.
	payloadBytes int
}

// points returns the rows in table order. Operators for which an operation is not defined are skipped.
func (c *Config) points(ranks int) []*point {
	var list []*point
	for _, o := range c.Operations {
		if o == Barrier {
			list = append(list, c.newPoint(o, ranks, 0, reduce.Op{}, 0))
			continue
		}
		for _, t := range c.Types {
			for _, op := range c.operators(o, t) {
				list = append(list, c.series(o, ranks, t, op)...)
			}
		}
	}
	return list
}

// operators returns the configured operators for which o is defined on t, or a single zero Op if o
// does not reduce.
func (c *Config) operators(o Operation, t reduce.Type) []reduce.Op {
	if !o.definition().collective.Reduces() {
		return []reduce.Op{{}}
	}

	var ops []reduce.Op
	for _, op := range c.Ops {
		if o.CheckOperator(t, op) == nil {
			ops = append(ops, op)
		}
	}
	return ops
}

// series returns a point for each size, except for sizes that have the same count as the previous one.
func (c *Config) series(o Operation, ranks int, t reduce.Type, op reduce.Op) []*point {
	var list []*point
	for _, size := range c.Sizes.List() {
		p := c.newPoint(o, ranks, t, op, size)
		if len(list) == 0 || list[len(list)-1].count != p.count {
			list = append(list, p)
		}
	}
	return list
}

// newPoint returns the point of o for size bytes, rounded down to a whole number of elements per block.
func (c *Config) newPoint(o Operation, ranks int, t reduce.Type, op reduce.Op, size int) *point {
	p := &point{definition: o.definition(), ranks: ranks, typ: t, op: op}
	if p.collective.Rooted() {
		p.root = c.Root
	}

	p.count = p.fixedCount
	if o.Sized() {
		p.count = size / (p.blocks() * t.Size())
	}

	p.payloadBytes = p.size()
	if p.payload != nil {
		p.payloadBytes = p.payload(p)
	}
	return p
}

// blocks returns the number of blocks in the larger buffer.
func (p *point) blocks() int {
	if p.collective.HasBlocks() {
		return p.ranks
	}
	return 1
}

// size returns the size column: the bytes in the larger buffer of one call, if its blocks are equal.
func (p *point) size() int { return p.blocks() * p.count * p.typ.Size() }

// tensorLengths returns the number of elements in each library call of one iteration.
func (p *point) tensorLengths() []int {
	if p.tensors == nil {
		return []int{p.count}
	}
	return p.tensors(p)
}

// bufferLen returns the number of bytes that suffices for the input or the output of any rank.
func (p *point) bufferLen() int { return p.blocks() * sum(p.tensorLengths()) * p.typ.Size() }

// work estimates the cost of one iteration in bytes, counting the fixed latency as 64 KiB.
func (p *point) work() int { return 64<<10 + p.payloadBytes }

// layout returns the layout of p's collective as rank sees it. Each block is one chunk, and so is a
// buffer without blocks. Several tensors count as one array, because reducing them one by one gives
// the same result.
func (p *point) layout(rank int) schedule.Layout {
	l := schedule.Layout{
		Collective: p.collective,
		Ranks:      p.ranks,
		Root:       p.root,
		Rank:       rank,
		Chunks:     p.blocks(),
		Elem:       p.typ.Size(),
		Count:      sum(p.tensorLengths()),
	}
	if p.collective.HasPairBlocks() {
		l.Chunks = p.ranks * p.ranks
	}

	counts, recvCounts := p.blockCounts(rank)
	if counts != nil {
		l.BlockEnds = schedule.BlockEnds(counts, l.Elem)
	}
	if recvCounts != nil {
		l.RecvBlockEnds = schedule.BlockEnds(recvCounts, l.Elem)
	}
	return l
}

// blockCounts returns the fields Counts and RecvCounts of rank's request.
func (p *point) blockCounts(rank int) (counts, recvCounts []int) {
	if !p.unevenBlocks {
		return nil, nil
	}
	for peer := range p.ranks {
		if p.collective.HasPairBlocks() {
			counts = append(counts, p.unevenCount(rank, peer))
			recvCounts = append(recvCounts, p.unevenCount(peer, rank))
		} else {
			counts = append(counts, p.unevenCount(0, peer)) // all ranks must pass the same counts
		}
	}
	return counts, recvCounts
}

// unevenCount returns the length of the block that rank from has for rank to, which is between half
// of p.count and all of it. The formula is that of block_length in peers/protocol.h.
func (p *point) unevenCount(from, to int) int {
	return p.count - (from*131+to*977)%(p.count/2+1)
}

// meanUnevenSize returns the total size of the blocks of a variable-count collective. For AllToAllV
// it is the mean of what the ranks send.
func meanUnevenSize(p *point) int {
	senders := 1
	if p.collective.HasPairBlocks() {
		senders = p.ranks
	}

	elements := 0
	for from := range senders {
		for to := range p.ranks {
			elements += p.unevenCount(from, to)
		}
	}
	return elements * p.typ.Size() / senders
}

// rootColumn returns the root rank, or -1 if the operation has none.
func (p *point) rootColumn() int {
	if !p.collective.Rooted() {
		return -1
	}
	return p.root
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

func sum[T int | float64](values []T) T {
	var total T
	for _, v := range values {
		total += v
	}
	return total
}
