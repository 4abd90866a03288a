package bench

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// checker returns the checker for the next call of p.
func (r *run) checker(p *point) *checker {
	return newChecker(pattern{typ: p.typ, op: p.op, ranks: p.Ranks, seed: mix(r.config.Seed) + r.checks}, p.TotalLen()/p.Elem)
}

// check runs c once on fresh input and validates the result. For an out-of-place call it also
// verifies that the input is unchanged. The returned counts are summed over all ranks.
func (r *run) check(ctx context.Context, p *point, c *call) (checkResult, error) {
	r.checks++
	k := r.checker(p)
	poison(c.output.Bytes())
	if err := c.output.upload(); err != nil {
		return checkResult{}, err
	}
	k.fillInput(c.input.Bytes(), r.group.Rank())
	if err := c.input.upload(); err != nil {
		return checkResult{}, err
	}
	if err := r.group.Do(ctx, c.request); err != nil {
		return checkResult{}, err
	}
	if err := errors.Join(c.output.download(), c.input.download()); err != nil {
		return checkResult{}, err
	}
	f := k.compare(p, r.group.Rank(), c)
	r.wrong += f.wrong
	if f.wrong > 0 {
		r.log.Error("wrong result", "rank", r.group.Rank(), "collective", p.Collective, "type", p.typeName(), "redop", p.opName(),
			"size", p.TotalLen(), "in_place", c.inPlace, "wrong", f.wrong, "first", f.first)
	}
	return r.sumOverRanks(ctx, f)
}

// compare validates each chunk of rank's output and, for an out-of-place call, its input.
func (k *checker) compare(p *point, rank int, c *call) (f checkResult) {
	for _, chunk := range p.ResultChunks(rank) {
		at, _ := p.Result(rank, chunk)
		from := p.Origin(chunk)
		off, _ := p.Source(from, chunk) // for reductions, the same offset on every rank
		got, first := c.output.Slice(at, p.Len(chunk)).Bytes(), off/p.Elem
		if p.Collective.Reduces() {
			f.add(k.checkReduced(got, first, p.Collective.NumInputs(rank, p.Ranks)), "")
		} else {
			f.add(k.checkCopied(got, from, first), fmt.Sprintf("data from rank %d: ", from))
		}
	}
	if !c.inPlace {
		input := k.checkCopied(c.input.Bytes(), rank, 0)
		input.checked = 0 // only output elements are counted
		f.add(input, "input was modified: ")
	}
	return f
}

func (r *run) sumOverRanks(ctx context.Context, f checkResult) (checkResult, error) {
	sums := []int64{f.checked, f.wrong}
	m := mem.Of(sums)
	err := r.group.Do(ctx, allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Int64, Op: reduce.Sum, Dst: m, Src: m})
	if err != nil {
		return f, fmt.Errorf("bench: sum validation counts across ranks: %w", err)
	}
	return checkResult{checked: sums[0], wrong: sums[1]}, nil
}

// poison overwrites b so that a stale result cannot pass validation.
func poison(b []byte) {
	if len(b) == 0 {
		return
	}
	b[0] = 0xa5
	for done := 1; done < len(b); done *= 2 {
		copy(b[done:], b[:done])
	}
}
