package verify

import (
	"fmt"
	"iter"
)

// A tree identifies a reduction tree, which records how inputs were combined into a value. Tree r <
// ranks is the input of rank r. Equal trees have equal IDs.
type tree uint32

const (
	// finished marks a tree to which the operator's final step has been applied.
	finished tree = 1 << 31
	// emptyTree is the tree of a chunk that holds no data yet.
	emptyTree tree = 1<<31 - 1
)

func (t tree) isFinished() bool { return t&finished != 0 }

// A sum is an inner node: left ∘ right.
type sum struct{ left, right tree }

// A forest interns the trees of a plan.
type forest struct {
	ranks int
	sums  []sum // tree ranks+i is sums[i]
	ids   map[sum]tree
	seen  []bool // by rank; scratch space for problem
}

func newForest(ranks int) *forest {
	return &forest{ranks: ranks, ids: make(map[sum]tree), seen: make([]bool, ranks)}
}

// join returns the tree of left ∘ right.
func (f *forest) join(left, right tree) tree {
	s := sum{left, right}
	t, ok := f.ids[s]
	if !ok {
		t = tree(f.ranks + len(f.sums))
		f.sums = append(f.sums, s)
		f.ids[s] = t
	}
	return t
}

// isInput reports whether the unfinished tree t is a single input.
func (f *forest) isInput(t tree) bool { return int(t) < f.ranks }

// operands returns the two subtrees of t, which must be a result of join.
func (f *forest) operands(t tree) (left, right tree) {
	s := f.sums[int(t)-f.ranks]
	return s.left, s.right
}

// leaves yields the ranks of t's inputs from left to right.
func (f *forest) leaves(t tree) iter.Seq[int] {
	return func(yield func(int) bool) {
		pending := []tree{t &^ finished} // a stack of subtrees, with the leftmost on top
		for len(pending) > 0 {
			t := pending[len(pending)-1]
			pending = pending[:len(pending)-1]
			for !f.isInput(t) {
				left, right := f.operands(t)
				pending = append(pending, right)
				t = left
			}
			if !yield(int(t)) {
				return
			}
		}
	}
}

// problem returns "" if t has exactly the inputs 0 to ranks-1, once each. Otherwise it describes
// the difference.
func (f *forest) problem(t tree, ranks int) string {
	clear(f.seen)
	for rank := range f.leaves(t) {
		if f.seen[rank] {
			return fmt.Sprintf("the input from rank %d twice", rank)
		}
		f.seen[rank] = true
	}

	for rank, seen := range f.seen {
		wanted := rank < ranks
		if seen && !wanted {
			return fmt.Sprintf("an unexpected input from rank %d", rank)
		}
		if wanted && !seen {
			return fmt.Sprintf("no input from rank %d", rank)
		}
	}
	return ""
}

// ranked reports whether the leaves of t are 0 to ranks-1, in order.
func (f *forest) ranked(t tree, ranks int) bool {
	want := 0
	for rank := range f.leaves(t) {
		if rank != want {
			return false
		}
		want++
	}
	return want == ranks
}

// leftToRight reports whether t is ((0 ∘ 1) ∘ 2) ∘ … ∘ (ranks-1), allowing the two operands of any
// ∘ to be swapped.
func (f *forest) leftToRight(t tree, ranks int) bool {
	// Remove the inputs from the outside in. Each must be a direct operand of what is left.
	t &^= finished
	for rank := ranks - 1; rank > 0; rank-- {
		if f.isInput(t) || t == emptyTree {
			return false
		}
		left, right := f.operands(t)
		switch tree(rank) {
		case right:
			t = left
		case left:
			t = right
		default:
			return false
		}
	}
	return t == 0
}
