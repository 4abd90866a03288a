package staging

import "github.com/ringo-ccl/ringo/transport"

// A Span is a range of registered host memory.
type Span struct {
	Region transport.MemoryRegion
	Off    int // of Bytes in Region
	Bytes  []byte
}

// Cut removes the first n bytes of s and returns them.
func (s *Span) Cut(n int) Span {
	front := Span{Region: s.Region, Off: s.Off, Bytes: s.Bytes[:n]}
	s.Off += n
	s.Bytes = s.Bytes[n:]
	return front
}

// A Carver is a circular allocator. It hands out spans, which must be freed in the order in which they were
// taken. A span never wraps around. If it does not fit before the end of the memory, the remaining bytes are
// skipped:
//
//	|  in use  |        free        |  in use  | skipped |
//	           ^ head               ^ tail
type Carver struct {
	memory     Span
	head, tail Mark
}

// A Mark is a position in a Carver. It keeps counting bytes when the Carver wraps around.
type Mark uint64

// NewCarver returns a Carver for all of region, which must be aligned to a cache line.
func NewCarver(region transport.MemoryRegion) Carver {
	return Carver{memory: Span{Region: region, Bytes: region.Memory().Bytes()}}
}

// Size returns the capacity in bytes. It is 0 for the zero Carver.
func (c *Carver) Size() int { return len(c.memory.Bytes) }

// Take returns n bytes that start at a cache line, or false if there is no room.
func (c *Carver) Take(n int) (s Span, ok bool) {
	size := Mark(c.Size())
	length := Mark(alignUp(n, cacheLine))
	if length == 0 || length > size {
		return Span{}, length == 0
	}

	start := c.head
	if rest := size - start%size; rest < length {
		start += rest
	}
	if c.tail == c.head { // nothing is in use, so skipped bytes are free at once
		c.tail = start
	}
	if start+length-c.tail > size {
		return Span{}, false
	}

	c.head = start + length
	s = c.memory
	s.Cut(int(start % size))
	return s.Cut(n), true
}

// Mark returns the position after the latest span.
func (c *Carver) Mark() Mark { return c.head }

// FreeTo frees the spans before m.
func (c *Carver) FreeTo(m Mark) { c.tail = max(c.tail, m) }
