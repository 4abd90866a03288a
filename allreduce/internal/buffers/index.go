package buffers

import (
	"cmp"
	"iter"
	"math/rand/v2"

	"github.com/ringo-ccl/ringo/mem"
)

// An index finds Registrations by their ranges, in logarithmic time for each result. The zero value is empty.
//
// It is an interval tree in the form of a treap: a search tree by range, and a heap by random priorities, which keep
// it balanced. No two Registrations have the same range.
type index struct {
	root *node
}

type node struct {
	registration *Registration
	priority     uint32 // at least that of the children
	left, right  *node
	maxEnd       uintptr // of all ranges in this subtree
}

func endOf(m mem.Memory) uintptr { return m.Address() + uintptr(m.Len()) }

func compareRanges(a, b mem.Memory) int {
	return cmp.Or(cmp.Compare(a.Address(), b.Address()), cmp.Compare(a.Len(), b.Len()))
}

func (x *index) add(r *Registration) {
	added := &node{registration: r, priority: rand.Uint32(), maxEnd: endOf(r.memory)}
	before, after := x.root.split(r.memory)
	x.root = merge(merge(before, added), after)
}

// remove deletes r, which must be in x.
func (x *index) remove(r *Registration) {
	before, after := x.root.split(r.memory)
	x.root = merge(before, after)
}

// find returns the Registration of exactly buf, or nil.
func (x *index) find(buf mem.Memory) *Registration {
	for n := x.root; n != nil; {
		switch compareRanges(buf, n.registration.memory) {
		case -1:
			n = n.left
		case +1:
			n = n.right
		default:
			return n.registration
		}
	}
	return nil
}

// containing returns the Registrations whose addresses include those of buf. The one of exactly buf comes first,
// because it is the cheapest to register and the only one that a persistent request keeps open.
func (x *index) containing(buf mem.Memory) iter.Seq[*Registration] {
	return func(yield func(*Registration) bool) {
		exact := x.find(buf)
		if exact != nil && !yield(exact) {
			return
		}
		x.root.visit(buf.Address(), endOf(buf), func(r *Registration) bool { return r == exact || yield(r) })
	}
}

// all returns all Registrations.
func (x *index) all() iter.Seq[*Registration] {
	const anyStart, anyEnd = ^uintptr(0), 0
	return func(yield func(*Registration) bool) { x.root.visit(anyStart, anyEnd, yield) }
}

// visit yields the Registrations in n that begin at or before start, and end at or after end. It returns false if
// yield has done so.
func (n *node) visit(start, end uintptr, yield func(*Registration) bool) bool {
	if n == nil || n.maxEnd < end {
		return true
	}
	if !n.left.visit(start, end, yield) {
		return false
	}

	m := n.registration.memory
	if m.Address() > start { // and so do all ranges to the right
		return true
	}
	if endOf(m) >= end && !yield(n.registration) {
		return false
	}
	return n.right.visit(start, end, yield)
}

// split divides n into the trees of the ranges before and after buf. It drops the node of exactly buf.
func (n *node) split(buf mem.Memory) (before, after *node) {
	if n == nil {
		return nil, nil
	}

	switch compareRanges(buf, n.registration.memory) {
	case -1:
		before, n.left = n.left.split(buf)
		return before, n.updated()
	case +1:
		n.right, after = n.right.split(buf)
		return n.updated(), after
	}
	return n.left, n.right
}

// merge joins two trees. All ranges in before must precede those in after.
func merge(before, after *node) *node {
	switch {
	case before == nil:
		return after
	case after == nil:
		return before
	case before.priority > after.priority:
		before.right = merge(before.right, after)
		return before.updated()
	}
	after.left = merge(before, after.left)
	return after.updated()
}

// updated computes maxEnd after a child has changed, and returns n.
func (n *node) updated() *node {
	n.maxEnd = endOf(n.registration.memory)
	for _, child := range [...]*node{n.left, n.right} {
		if child != nil {
			n.maxEnd = max(n.maxEnd, child.maxEnd)
		}
	}
	return n
}
