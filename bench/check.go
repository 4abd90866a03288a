package bench

import (
	"bytes"
	"fmt"
)

// checker fills inputs from a pattern and compares results with it, in extra
// memory of about a period, whatever the size of the buffers.
type checker struct {
	pattern
	want []byte // scratch: a period of elements
}

// checkResult is the outcome of comparing elements.
type checkResult struct {
	checked, wrong int64
	first          string // describes the first wrong element
}

// add counts what g found, too. about says where that was.
func (f *checkResult) add(g checkResult, prefix string) {
	f.checked += g.checked
	f.wrong += g.wrong
	if f.first == "" && g.first != "" {
		f.first = prefix + g.first
	}
}

// newChecker prepares for buffers of total elements.
func newChecker(p pattern, total int) *checker {
	return &checker{pattern: p, want: make([]byte, min(total, period)*p.typ.Size())}
}

// fillInput fills dst with rank's elements.
func (c *checker) fillInput(dst []byte, rank int) {
	c.fill(c.want, rank, 0)
	c.tile(dst, 0, func(part, from []byte, _ int) { copy(part, from) })
}

// referenceBlock is how many bytes of all contributions there are at a time.
const referenceBlock = 4 << 10

// checkReduced compares got with the reduction of the first n ranks' elements from index first on:
// with that of all in one go, whatever way they have taken.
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

// checkCopied compares got with rank's own elements from index first on.
func (c *checker) checkCopied(got []byte, rank, first int) checkResult {
	c.fill(c.want, rank, 0)
	return c.diff(got, first)
}

// diff holds got against the period in c.want.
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

// tile cuts buf, whose first element has the given index, where
// the pattern repeats, and calls do with each part, the equally long part of
// c.want that belongs to it, and the index of its first element.
func (c *checker) tile(buf []byte, first int, do func(part, want []byte, index int)) {
	size := c.typ.Size()
	for len(buf) > 0 {
		want := c.want[first%period*size:]
		n := min(len(buf), len(want))
		do(buf[:n], want[:n], first)
		buf, first = buf[n:], first+n/size
	}
}
