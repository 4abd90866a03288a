package trace

import "slices"

// RingSize is the capacity of a Ring.
const RingSize = 256

// A Ring holds the latest values of a sequence. The zero value is empty.
type Ring[T any] struct {
	values [RingSize]T // value n is at index n modulo RingSize
	count  uint64      // length of the sequence
}

// Next returns the element for the next value. It holds the value to be overwritten, or zero.
func (r *Ring[T]) Next() *T {
	element := &r.values[r.count%RingSize]
	r.count++
	return element
}

// All returns a copy of the values, oldest first.
func (r *Ring[T]) All() []T {
	next := r.count % RingSize
	used := min(r.count, RingSize)
	older := r.values[next:used] // empty until the ring is full
	newer := r.values[:next]
	return slices.Concat(older, newer)
}
