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

// finding is the outcome of comparing elements.
type finding struct {
	checked, wrong int64
	first          string // describes the first wrong element
}

// add counts what g found, too. about says where that was.
func (f *finding) add(g finding, about string) {
	f.checked += g.checked
	f.wrong += g.wrong
	if f.first == "" && g.first != "" {
		f.first = about + g.first
	}
}

// newChecker prepares for buffers of total elements.
func newChecker(p pattern, total int) *checker {
	return &checker{pattern: p, want: make([]byte, min(total, period)*p.typ.Size())}
}

// input fills dst with rank's elements.
func (c *checker) input(dst []byte, rank int) {
	c.fill(c.want, rank, 0)
	c.tile(dst, 0, func(part, from []byte, _ int) { copy(part, from) })
}

// patch is how many bytes of all contributions there are at a time.
const patch = 4 << 10

// reduced compares got with the reduction of the first n ranks' elements from index first on:
// with that of all in one go, whatever way they have taken.
func (c *checker) reduced(got []byte, first, n int) finding {
	fold, err := c.op.Reducer(c.typ)
	if err != nil {
		return finding{wrong: int64(len(got)), first: err.Error()}
	}
	contributions := make([][]byte, n)
	for rank := range contributions {
		contributions[rank] = make([]byte, min(patch, len(c.want)))
	}
	for at := 0; at < len(c.want); at += patch {
		want := c.want[at:min(at+patch, len(c.want))]
		for rank := range contributions {
			contributions[rank] = contributions[rank][:len(want)]
			c.fill(contributions[rank], rank, at/c.typ.Size())
		}
		fold.Reduce(want, n, contributions...)
	}
	return c.differ(got, first)
}

// moved compares got with rank's own elements from index first on.
func (c *checker) moved(got []byte, rank, first int) finding {
	c.fill(c.want, rank, 0)
	return c.differ(got, first)
}

// differ holds got against the period in c.want.
func (c *checker) differ(got []byte, first int) finding {
	size := c.typ.Size()
	f := finding{checked: int64(len(got) / size)}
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
