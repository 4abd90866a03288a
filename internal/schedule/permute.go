package schedule

import (
	"fmt"
	"slices"
)

// Permute returns p with its ranks in another order, for instance one that
// follows the machines' cabling: what rank i does in p, rank order[i] does in
// the result. Where chunks have owners (ReduceScatter, AllGather) they are
// renumbered along, so that rank r still owns chunk r; a step whose chunks are
// then no longer adjacent becomes several. A plan that was right stays right,
// but a rank-ordered one ([RankOrdered]) is so no longer, unless order is the
// identity. Permute fails when p is ill-formed, when order is not a permutation of
// p's ranks, and for a Scan, in which each rank has a place of its own.
func Permute(p Plan, order []int) (Plan, error) {
	if err := p.validate(); err != nil {
		return Plan{}, err
	}
	if err := CheckOrder(order, p.Ranks); err != nil {
		return Plan{}, err
	}
	if p.Collective.traits().prefix {
		return Plan{}, fmt.Errorf("schedule: the ranks of a %v cannot change places", p.Collective)
	}
	q := p
	if q.Steps = make([][]Step, p.Ranks); p.Collective.Rooted() {
		q.Root = order[p.Root]
	}
	for i, steps := range p.Steps {
		q.Steps[order[i]] = reordered(p.Collective, steps, order)
	}
	return q, nil
}

// reordered returns steps with their ranks renumbered, and chunks where those have owners.
func reordered(c Collective, steps []Step, order []int) []Step {
	out := make([]Step, 0, len(steps))
	for _, s := range steps {
		if !s.Op.peerless() {
			s.Peer = order[s.Peer]
		}
		if !c.HasBlocks() || s.Op == Signal || s.Op == Await {
			out = append(out, s)
		} else {
			out = appendRenumbered(out, s, c, order)
		}
	}
	return out
}

// appendRenumbered appends s with every block renumbered as its owner, or its two
// ends, are, as one step for each run of adjacent chunks, in ascending order. A send
// and its receive have the same chunks, so they fall into the same steps.
func appendRenumbered(steps []Step, s Step, c Collective, order []int) []Step {
	chunks := make([]int, 0, s.Hi-s.Lo)
	for b := s.Lo; b < s.Hi; b++ {
		if n := len(order); c.HasPairBlocks() {
			chunks = append(chunks, order[b/n]*n+order[b%n])
		} else {
			chunks = append(chunks, order[b])
		}
	}
	slices.Sort(chunks)
	for len(chunks) > 0 {
		n := 1
		for n < len(chunks) && chunks[n] == chunks[0]+n {
			n++
		}
		s.Lo, s.Hi = chunks[0], chunks[0]+n
		steps = append(steps, s)
		chunks = chunks[n:]
	}
	return steps
}

// CheckOrder says why order is no permutation of the n ranks, or returns nil.
func CheckOrder(order []int, n int) error {
	if len(order) != n {
		return fmt.Errorf("schedule: the order lists %d ranks, the plan has %d", len(order), n)
	}
	at := make([]int, n) // 1 + the position of each rank seen
	for i, r := range order {
		if r < 0 || r >= n {
			return fmt.Errorf("schedule: the order's position %d holds rank %d, which is not in 0..%d", i, r, n-1)
		}
		if at[r] != 0 {
			return fmt.Errorf("schedule: the order holds rank %d twice, at positions %d and %d", r, at[r]-1, i)
		}
		at[r] = i + 1
	}
	return nil
}
