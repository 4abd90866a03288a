package schedule

import "slices"

// The algorithms in this file follow a [GroupTree]. Each chunk has one owner in every group. On the way up,
// the owner reduces the values of its subgroups' owners, and on the way down it passes the result to them.
// A chunk therefore crosses the boundary of a cache or socket once in each direction.
//
// The tree algorithms have one chunk, and so the fewest messages. The grouped ones have several with
// different owners, so that all ranks share the work.
//
// A rank receives only from ranks at a lower level on the way up, and at a higher one on the way down. It
// can thus run its steps in order if sends are buffered.

// treeSteps implements AllReduce. The owners of the outermost subgroups exchange their values and all
// compute the result, which saves the hop to a single owner and back.
func treeSteps(r int, s *Shape) []Step {
	const chunk = 0
	w := newGroupWalk(r, s, 1, noHolder)
	top := len(w.path) - 1
	if top == 0 {
		return w.appendFinish(nil)
	}

	steps := w.appendUp(nil, top-1)
	if w.ownerAt(top-1, chunk) == r {
		owners := w.subgroupOwners(top, chunk)
		steps = w.appendSends(steps, owners, chunk)
		steps = appendRecvReduce(steps, r, owners, chunk)
		steps = append(steps, Step{Finish, -1, chunk, chunk + 1})
	}
	return w.appendDown(steps, top-1)
}

// treeReduceSteps reduces along the tree, in which the root owns all its groups.
func treeReduceSteps(r int, s *Shape) []Step {
	w := newGroupWalk(r, s, 1, func(int) int { return s.Root })
	return w.appendReduce(nil)
}

// treeBroadcastSteps is the reverse of treeReduceSteps.
func treeBroadcastSteps(r int, s *Shape) []Step {
	w := newGroupWalk(r, s, 1, func(int) int { return s.Root })
	return w.appendDown(nil, len(w.path)-1)
}

// groupedSteps implements AllReduce as a reduce-scatter up the tree and an allgather down it.
func groupedSteps(r int, s *Shape) []Step {
	w := newGroupWalk(r, s, groupedChunks(s), noHolder)
	steps := w.appendReduce(nil)
	return w.appendDown(steps, len(w.path)-1)
}

// groupedReduceSteps is the first half of groupedSteps, after which the root collects the chunks.
func groupedReduceSteps(r int, s *Shape) []Step {
	w := newGroupWalk(r, s, groupedChunks(s), noHolder)
	steps := w.appendReduce(nil)

	for c := range w.chunks {
		owner := w.ownerAt(len(w.path)-1, c)
		switch {
		case owner == s.Root: // the chunk is already there
		case r == owner:
			steps = append(steps, Step{Send, s.Root, c, c + 1})
		case r == s.Root:
			steps = append(steps, Step{Recv, owner, c, c + 1})
		}
	}
	return steps
}

// groupedReduceScatterSteps reduces each block along a tree whose root is the rank that needs it.
func groupedReduceScatterSteps(r int, s *Shape) []Step {
	w := newGroupWalk(r, s, s.Ranks, blockHolder)
	return w.appendReduce(nil)
}

// groupedAllGatherSteps is the reverse of groupedReduceScatterSteps.
func groupedAllGatherSteps(r int, s *Shape) []Step {
	w := newGroupWalk(r, s, s.Ranks, blockHolder)
	return w.appendDown(nil, len(w.path)-1)
}

// groupedChunks returns two chunks for each rank of an innermost group. More would spread the work between
// the groups over more ranks, but each chunk is a message, and their number must not grow with the ranks.
func groupedChunks(s *Shape) int { return 2 * s.tree.width }

// groupedScratch allows for a partial result of every chunk, and for the operands of every level.
func groupedScratch(sch *Schedule) Scratch {
	depth := 0
	for rank := range sch.Ranks {
		depth = max(depth, len(sch.tree.Levels(rank)))
	}
	return Scratch{Chunks: sch.Chunks, Peers: min(depth*MaxFanout, sch.Ranks)}
}

func noHolder(int) int { return noRank }

func blockHolder(block int) int { return block }

// A groupWalk generates the steps of one rank along a GroupTree.
type groupWalk struct {
	tree   *GroupTree
	rank   int
	path   []*group // by level: the group that contains rank, starting with its leaf
	chunks int
	holder func(chunk int) int // the rank that needs or provides a chunk, or noRank
}

func newGroupWalk(r int, s *Shape, chunks int, holder func(chunk int) int) *groupWalk {
	return &groupWalk{tree: s.tree, rank: r, path: s.tree.path(r), chunks: chunks, holder: holder}
}

// ownerAt returns the owner of chunk c in the rank's group at a level.
func (w *groupWalk) ownerAt(level, c int) int { return w.tree.owner(w.path[level], c, w.holder(c)) }

// subgroupOwners returns the owners of chunk c in the subgroups of the rank's group at a level.
func (w *groupWalk) subgroupOwners(level, c int) []int {
	var owners []int
	for _, g := range w.path[level].subgroups {
		owners = append(owners, w.tree.owner(g, c, w.holder(c)))
	}
	return owners
}

// delegates reports whether the rank owns chunk c below a level, but not at that level.
func (w *groupWalk) delegates(level, c int) bool {
	return w.ownerAt(level-1, c) == w.rank && w.ownerAt(level, c) != w.rank
}

// appendReduce appends the steps after which each chunk is finished at its outermost owner.
func (w *groupWalk) appendReduce(steps []Step) []Step {
	steps = w.appendUp(steps, len(w.path)-1)
	return w.appendFinish(steps)
}

// appendFinish appends a Finish for each chunk of which the rank is the outermost owner.
func (w *groupWalk) appendFinish(steps []Step) []Step {
	for c := range w.chunks {
		if w.ownerAt(len(w.path)-1, c) == w.rank {
			steps = append(steps, Step{Finish, -1, c, c + 1})
		}
	}
	return steps
}

// appendUp appends the steps after which the owners at level top have the reduction of their group.
func (w *groupWalk) appendUp(steps []Step, top int) []Step {
	for level := 1; level <= top; level++ {
		for c := range w.chunks {
			if w.delegates(level, c) {
				steps = append(steps, Step{Send, w.ownerAt(level, c), c, c + 1})
			}
		}
		for c := range w.chunks {
			if w.ownerAt(level, c) == w.rank {
				steps = appendRecvReduce(steps, w.rank, w.subgroupOwners(level, c), c)
			}
		}
	}
	return steps
}

// appendDown appends the steps that pass each chunk from its owner at level top to the whole group.
func (w *groupWalk) appendDown(steps []Step, top int) []Step {
	for level := top; level >= 1; level-- {
		for c := range w.chunks {
			if w.ownerAt(level, c) == w.rank {
				steps = w.appendSends(steps, w.subgroupOwners(level, c), c)
			}
		}
		for c := range w.chunks {
			if w.delegates(level, c) {
				steps = append(steps, Step{Recv, w.ownerAt(level, c), c, c + 1})
			}
		}
	}
	return steps
}

// appendSends appends a send of chunk c to the other owners, starting after the rank to avoid incast.
func (w *groupWalk) appendSends(steps []Step, owners []int, c int) []Step {
	self := slices.Index(owners, w.rank)
	for d := 1; d < len(owners); d++ {
		steps = append(steps, Step{Send, owners[(self+d)%len(owners)], c, c + 1})
	}
	return steps
}
