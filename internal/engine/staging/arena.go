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

// An Arena hands out spans that are freed in the same order. A span does not wrap around:
//
//	|  in use  |        free        |  in use  | skipped |
//	           ^ head               ^ tail
type Arena struct {
	memory     Span
	head, tail Mark
}

// A Mark is a position in an Arena. It keeps counting bytes when the Arena wraps around.
type Mark uint64

// NewArena returns an Arena for all of region, which must be aligned to a cache line.
func NewArena(region transport.MemoryRegion) Arena {
	return Arena{memory: Span{Region: region, Bytes: region.Memory().Bytes()}}
}

// Size returns the capacity in bytes. It is 0 for the zero Arena.
func (a *Arena) Size() int { return len(a.memory.Bytes) }

// Take returns n bytes that start at a cache line, or false if there is no room.
func (a *Arena) Take(n int) (s Span, ok bool) {
	size := Mark(a.Size())
	length := Mark(alignUp(n, cacheLine))
	if length == 0 || length > size {
		return Span{}, length == 0
	}

	start := a.head
	if rest := size - start%size; rest < length {
		start += rest
	}
	if a.tail == a.head { // nothing is in use, so skipped bytes are free at once
		a.tail = start
	}
	if start+length-a.tail > size {
		return Span{}, false
	}

	a.head = start + length
	s = a.memory
	s.Cut(int(start % size))
	return s.Cut(n), true
}

// Mark returns the position after the latest span.
func (a *Arena) Mark() Mark { return a.head }

// FreeTo frees the spans before m.
func (a *Arena) FreeTo(m Mark) { a.tail = max(a.tail, m) }
