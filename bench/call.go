package bench

import "github.com/ringo-ccl/ringo/allreduce"

// call is a request, with the input that the rank puts in before and the output
// that it finds after.
type call struct {
	request       allreduce.Request
	algorithm     string // that it runs with
	input, output view
	inPlace       bool // they share memory
	// separate says that they do not, though they were to: there is no such form.
	separate bool
}

// call lays p out for rank. In place, the shorter buffer lies in the longer one, where its
// chunk is, if the rank has both.
func (a *arena) call(p *point, rank int, inPlace bool) *call {
	c := &call{input: a.views[0].Slice(0, p.SourceLen(rank)), output: a.views[1].Slice(0, p.ResultLen(rank))}
	c.separate = inPlace && p.Collective.HasPairBlocks()
	if inPlace && !c.separate && p.HasSource(rank) && p.HasResult(rank) {
		c.inPlace = true
		own := rank % p.Chunks // both buffers have it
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
