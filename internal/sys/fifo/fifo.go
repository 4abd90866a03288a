// Package fifo provides a queue for requests that mostly complete in posting order.
package fifo

// A Queue grows on demand and does not allocate in steady state. The zero value is empty. Push and
// Remove move elements, and so invalidate the results of All and At.
type Queue[T any] struct {
	entries []T // entries[head:] is the queue; all others up to the capacity are zero
	head    int
}

// Len returns the number of elements.
func (q *Queue[T]) Len() int { return len(q.entries) - q.head }

// All returns the elements, oldest first.
func (q *Queue[T]) All() []T { return q.entries[q.head:] }

// At returns the i-th oldest element.
func (q *Queue[T]) At(i int) *T { return &q.entries[q.head+i] }

// Push appends a zero element and returns it.
func (q *Queue[T]) Push() *T {
	if len(q.entries) == cap(q.entries) {
		q.makeRoom()
	}
	last := len(q.entries)
	q.entries = q.entries[:last+1]
	return &q.entries[last]
}

// makeRoom moves the elements to the front of an array of which they fill at most half.
func (q *Queue[T]) makeRoom() {
	const minEntries = 16

	elements := q.All()
	if q.head <= len(elements) {
		q.entries = make([]T, 0, max(minEntries, 2*cap(q.entries)))
	}
	q.entries = append(q.entries[:0], elements...)
	q.head = 0
	clear(elements)
}

// Remove removes the i-th oldest element, in time proportional to i.
func (q *Queue[T]) Remove(i int) {
	if i > 0 {
		copy(q.entries[q.head+1:], q.entries[q.head:q.head+i])
	}
	var zero T
	q.entries[q.head] = zero
	q.head++

	if q.head == len(q.entries) { // the first entries are the most likely to be in the cache
		q.entries = q.entries[:0]
		q.head = 0
	}
}

// Take is like Remove, but returns the element.
func (q *Queue[T]) Take(i int) T {
	v := *q.At(i)
	q.Remove(i)
	return v
}
