package bench

import "github.com/ringo-ccl/ringo/allreduce"

// call is a request together with views of its input and output buffers.
type call struct {
	request       allreduce.Request
	algorithm     string // selected by the group
	input, output view
	inPlace       bool // input and output alias
	// separate is set if an in-place call was requested but the collective has no in-place variant.
	separate bool
}

// call builds rank's request for p. For an in-place call on a rank that has both buffers, the
// shorter buffer aliases the rank's own chunk of the longer one.
func (a *arena) call(p *point, rank int, inPlace bool) *call {
	c := &call{input: a.views[0].Slice(0, p.SourceLen(rank)), output: a.views[1].Slice(0, p.ResultLen(rank))}
	c.separate = inPlace && p.Collective.HasPairBlocks()
	if inPlace && !c.separate && p.HasSource(rank) && p.HasResult(rank) {
		c.inPlace = true
		own := rank % p.Chunks // a chunk present in both buffers
		from, _ := p.Source(rank, own)
		to, _ := p.Result(rank, own)
		if c.input.Len() > c.output.Len() {
			c.output = c.input.Slice(from, c.output.Len())
		} else {
			c.input = c.output.Slice(to, c.input.Len())
		}
	}
	c.request = allreduce.Request{Collective: p.Collective, Type: p.typ, Op: p.op, Root: p.Root, Dst: c.output.Memory, Src: c.input.Memory}
	return c
}
