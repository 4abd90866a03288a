// Package deque implements a list for long queues of jobs, which change mostly near their ends.
package deque

import "slices"

// A List is a slice with spare capacity at both ends. An insertion or deletion moves only the elements
// between its index and the nearer end. The zero value is an empty list.
type List[E any] struct {
	buf   []E // the elements are buf[start:]
	start int
}

// All returns the elements. The slice is valid until the list changes.
func (l *List[E]) All() []E { return l.buf[l.start:] }

// Len returns the number of elements.
func (l *List[E]) Len() int { return len(l.buf) - l.start }

// Insert inserts e at index i.
func (l *List[E]) Insert(i int, e E) {
	if l.start == 0 || len(l.buf) == cap(l.buf) {
		l.grow()
	}

	if i >= l.Len()/2 {
		l.buf = slices.Insert(l.buf, l.start+i, e)
		return
	}
	l.start--
	all := l.All()
	copy(all, all[1:i+1])
	all[i] = e
}

// Delete deletes the element at index i.
func (l *List[E]) Delete(i int) {
	if i >= l.Len()/2 {
		l.buf = slices.Delete(l.buf, l.start+i, l.start+i+1)
		return
	}
	all := l.All()
	copy(all[1:], all[:i])
	clear(all[:1])
	l.start++
}

// grow moves the elements to the middle of a new buffer.
func (l *List[E]) grow() {
	const minSpare = 8
	n := l.Len()
	spare := max(n, minSpare)

	buf := make([]E, spare+n, spare+n+spare)
	copy(buf[spare:], l.All())
	l.buf = buf
	l.start = spare
}
