package record

import "slices"

// RingSize is the number of operations, and of spans, that a Log keeps.
const RingSize = 256

// A ring holds the latest values of a sequence. The zero value is empty.
type ring[T any] struct {
	values [RingSize]T // value n is at index n modulo RingSize
	count  uint64      // length of the sequence
}

// next returns the element for the next value. It holds the value to be overwritten, or zero.
func (r *ring[T]) next() *T {
	element := &r.values[r.count%RingSize]
	r.count++
	return element
}

// all returns a copy of the values, oldest first.
func (r *ring[T]) all() []T {
	next := r.count % RingSize
	used := min(r.count, RingSize)
	older := r.values[next:used] // empty until the ring is full
	newer := r.values[:next]
	return slices.Concat(older, newer)
}
