package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// checker generates inputs from a pattern and validates results against it. It needs about one
// period of scratch memory regardless of the buffer size.
type checker struct {
	pattern
	want []byte // scratch space for one period of the pattern
}

// checkResult counts the checked and the incorrect elements.
type checkResult struct {
	checked, wrong int64
	first          string // describes the first wrong element
}

// add merges other into res, prepending prefix to the description of other's first mismatch.
func (res *checkResult) add(other checkResult, prefix string) {
	res.checked += other.checked
	res.wrong += other.wrong
	if res.first == "" && other.first != "" {
		res.first = prefix + other.first
	}
}

// newChecker returns a checker for buffers of up to total elements.
func newChecker(p pattern, total int) *checker {
	return &checker{pattern: p, want: make([]byte, min(total, period)*p.typ.Size())}
}

// fillInput fills dst with rank's input.
func (c *checker) fillInput(dst []byte, rank int) {
	c.fill(c.want, rank, 0)
	c.tile(dst, 0, func(part, from []byte, _ int) { copy(part, from) })
}

// referenceBlock is the number of bytes per rank that the reference reduction processes at a time.
const referenceBlock = 4 << 10

// checkReduced compares got with the reduction of the inputs of ranks 0 to n-1, starting at element
// first. The reference reduces all inputs in one step, independently of the algorithm.
func (c *checker) checkReduced(got []byte, first, n int) checkResult {
	reducer, err := c.op.Reducer(c.typ)
	if err != nil {
		return checkResult{wrong: int64(len(got)), first: err.Error()}
	}
	inputs := make([][]byte, n)
	for rank := range inputs {
		inputs[rank] = make([]byte, min(referenceBlock, len(c.want)))
	}
	for at := 0; at < len(c.want); at += referenceBlock {
		want := c.want[at:min(at+referenceBlock, len(c.want))]
		for rank := range inputs {
			inputs[rank] = inputs[rank][:len(want)]
			c.fill(inputs[rank], rank, at/c.typ.Size())
		}
		reducer.Reduce(want, n, inputs...)
	}
	return c.diff(got, first)
}

// checkCopied compares got with rank's input, starting at element first.
func (c *checker) checkCopied(got []byte, rank, first int) checkResult {
	c.fill(c.want, rank, 0)
	return c.diff(got, first)
}

// diff compares got with the period in c.want.
func (c *checker) diff(got []byte, first int) checkResult {
	size := c.typ.Size()
	res := checkResult{checked: int64(len(got) / size)}
	c.tile(got, first, func(part, want []byte, index int) {
		if bytes.Equal(part, want) {
			return
		}
		for i := 0; i < len(part); i += size {
			if g, w := part[i:i+size], want[i:i+size]; !bytes.Equal(g, w) {
				res.wrong++
				if res.first == "" {
					res.first = fmt.Sprintf("element %d is %s, want %s", index+i/size, c.format(g), c.format(w))
				}
			}
		}
	})
	return res
}

// tile splits buf, which starts at element first, at period boundaries. It calls do with each part,
// the corresponding slice of c.want, and the index of the part's first element.
func (c *checker) tile(buf []byte, first int, do func(part, want []byte, index int)) {
	size := c.typ.Size()
	for len(buf) > 0 {
		want := c.want[first%period*size:]
		n := min(len(buf), len(want))
		do(buf[:n], want[:n], first)
		buf, first = buf[n:], first+n/size
	}
}

// checker returns the checker for the next call of p.
func (r *run) checker(p *point) *checker {
	return newChecker(pattern{typ: p.typ, op: p.op, ranks: p.Ranks, seed: mix(r.config.Seed) + r.checks}, p.TotalLen()/p.Elem)
}

// check runs c once on fresh input and validates the result. For an out-of-place call it also
// verifies that the input is unchanged. The returned counts are summed over all ranks.
func (r *run) check(ctx context.Context, p *point, c *call) (checkResult, error) {
	r.checks++
	ck := r.checker(p)
	poison(c.output.Bytes())
	if err := c.output.upload(); err != nil {
		return checkResult{}, err
	}
	ck.fillInput(c.input.Bytes(), r.group.Rank())
	if err := c.input.upload(); err != nil {
		return checkResult{}, err
	}
	if err := r.group.Do(ctx, c.request); err != nil {
		return checkResult{}, err
	}
	if err := errors.Join(c.output.download(), c.input.download()); err != nil {
		return checkResult{}, err
	}
	res := ck.compare(p, r.group.Rank(), c)
	r.wrong += res.wrong
	if res.wrong > 0 {
		r.log.Error("wrong result", "rank", r.group.Rank(), "collective", p.Collective, "type", p.typeName(), "redop", p.opName(),
			"size", p.TotalLen(), "in_place", c.inPlace, "wrong", res.wrong, "first", res.first)
	}
	return r.sumOverRanks(ctx, res)
}

// compare validates each chunk of rank's output and, for an out-of-place call, its input.
func (c *checker) compare(p *point, rank int, call *call) (res checkResult) {
	for _, chunk := range p.ResultChunks(rank) {
		at, _ := p.Result(rank, chunk)
		from := p.Origin(chunk)
		off, _ := p.Source(from, chunk) // for reductions, the same offset on every rank
		got, first := call.output.Slice(at, p.Len(chunk)).Bytes(), off/p.Elem
		if p.Collective.Reduces() {
			res.add(c.checkReduced(got, first, p.Collective.NumInputs(rank, p.Ranks)), "")
		} else {
			res.add(c.checkCopied(got, from, first), fmt.Sprintf("data from rank %d: ", from))
		}
	}
	if !call.inPlace {
		input := c.checkCopied(call.input.Bytes(), rank, 0)
		input.checked = 0 // only output elements are counted
		res.add(input, "input was modified: ")
	}
	return res
}

func (r *run) sumOverRanks(ctx context.Context, res checkResult) (checkResult, error) {
	sums := []int64{res.checked, res.wrong}
	m := mem.Of(sums)
	err := r.group.Do(ctx, allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Int64, Op: reduce.Sum, Dst: m, Src: m})
	if err != nil {
		return res, fmt.Errorf("bench: sum validation counts across ranks: %w", err)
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
