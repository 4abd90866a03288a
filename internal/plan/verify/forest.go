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

// A sum is an inner node: in ∘ local.
type sum struct{ in, local tree }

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

// join returns the tree of in ∘ local.
func (f *forest) join(in, local tree) tree {
	s := sum{in, local}
	t, ok := f.ids[s]
	if !ok {
		t = tree(f.ranks + len(f.sums))
		f.sums = append(f.sums, s)
		f.ids[s] = t
	}
	return t
}

// leaves yields the ranks of t's inputs from left to right.
func (f *forest) leaves(t tree) iter.Seq[int] {
	return func(yield func(int) bool) {
		path := []tree{t &^ finished}
		for len(path) > 0 {
			t := path[len(path)-1]
			path = path[:len(path)-1]
			for int(t) >= f.ranks {
				s := f.sums[int(t)-f.ranks]
				path = append(path, s.local)
				t = s.in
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
		if seen != (rank < ranks) {
			return fmt.Sprintf("%s input from rank %d", map[bool]string{true: "an unexpected", false: "no"}[seen], rank)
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
	t &^= finished
	for rank := ranks - 1; rank > 0; rank-- {
		if int(t) < f.ranks || t == emptyTree {
			return false
		}
		s := f.sums[int(t)-f.ranks]
		switch {
		case s.local == tree(rank):
			t = s.in
		case s.in == tree(rank):
			t = s.local
		default:
			return false
		}
	}
	return t == 0
}
