package bench

import (
	"bytes"
	"fmt"
)

// checker generates inputs from a pattern and validates results against it. It needs about one
// period of scratch memory regardless of the buffer size.
type checker struct {
	pattern
	want []byte // scratch: a period of elements
}

// checkResult counts the checked and the incorrect elements.
type checkResult struct {
	checked, wrong int64
	first          string // describes the first wrong element
}

// add merges g into f, prepending prefix to the description of g's first mismatch.
func (f *checkResult) add(g checkResult, prefix string) {
	f.checked += g.checked
	f.wrong += g.wrong
	if f.first == "" && g.first != "" {
		f.first = prefix + g.first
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
	fold, err := c.op.Reducer(c.typ)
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
		fold.Reduce(want, n, inputs...)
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
	f := checkResult{checked: int64(len(got) / size)}
	c.tile(got, first, func(part, want []byte, index int) {
		if bytes.Equal(part, want) {
			return
		}
		for i := 0; i < len(part); i += size {
			if g, w := part[i:i+size], want[i:i+size]; !bytes.Equal(g, w) {
				f.wrong++
				if f.first == "" {
					f.first = fmt.Sprintf("element %d is %s, want %s", index+i/size, c.format(g), c.format(w))
				}
			}
		}
	})
	return f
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
