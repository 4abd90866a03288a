package mempool

import "math/bits"

// buddyAllocator is a binary buddy allocator (Knowlton, "A fast storage allocator", 1965). It
// allocates runs of 1<<order units by splitting larger runs, and merges free buddies on release.
//
// The state is a complete binary tree stored in an array: node 1 covers all units, the children of
// node i are 2i and 2i+1, and each leaf is one unit. A node holds 1 plus the order of the largest
// free run in its subtree, or 0 if there is no free run. The descendants of an allocated node are
// never visited, so they remain marked as free.
type buddyAllocator struct {
	largest []uint8
	order   int // log2 of the total number of units
}

// newBuddyAllocator returns an allocator with 1<<order free units.
func newBuddyAllocator(order int) buddyAllocator {
	b := buddyAllocator{largest: make([]uint8, 2<<order), order: order}
	for i := 1; i < len(b.largest); i++ {
		b.largest[i] = b.whenFree(i)
	}
	return b
}

// whenFree returns the value of node i if none of its units are allocated.
func (b *buddyAllocator) whenFree(i int) uint8 {
	depth := bits.Len(uint(i)) - 1
	return uint8(1 + b.order - depth)
}

// alloc allocates a run of 1<<order units and returns the index of its first unit.
func (b *buddyAllocator) alloc(order int) (unit int, ok bool) {
	need := uint8(order + 1) // the value of a node whose largest free run is just long enough
	if order > b.order || b.largest[1] < need {
		return 0, false
	}

	// Descend to a node of the right size. If both children fit, choose the tighter fit to preserve
	// large runs.
	i := 1
	for range b.order - order {
		left, right := b.largest[2*i], b.largest[2*i+1]
		rightIsTighter := right >= need && right < left
		if left < need || rightIsTighter {
			i = 2*i + 1
		} else {
			i = 2 * i
		}
	}

	b.largest[i] = 0
	b.update(i)

	// The leaves are numbered from 1<<b.order, and those of node i from i<<order.
	firstLeaf := i << order
	return firstLeaf - (1 << b.order), true
}

// allFree reports whether no units are allocated.
func (b *buddyAllocator) allFree() bool { return int(b.largest[1]) == b.order+1 }

// release frees the run of 1<<order units that starts at unit.
func (b *buddyAllocator) release(unit, order int) {
	firstLeaf := (1 << b.order) + unit
	i := firstLeaf >> order // the node that alloc chose
	b.largest[i] = uint8(order + 1)
	b.update(i)
}

// update recomputes the ancestors of node i.
func (b *buddyAllocator) update(i int) {
	for i > 1 {
		i /= 2
		left, right := b.largest[2*i], b.largest[2*i+1]
		whole := b.whenFree(i)
		half := whole - 1                  // the value of a child that is entirely free
		if left == half && right == half { // two free buddies merge
			b.largest[i] = whole
		} else {
			b.largest[i] = max(left, right)
		}
	}
}
