package schedule

import (
	"fmt"
	"slices"
)

// reordered returns steps with their peers and per-rank blocks renumbered by order.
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

// appendRenumbered renumbers the blocks of s and appends one step per contiguous range, in
// ascending order. A send and its receive cover the same chunks, so they are split identically.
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

// CheckOrder returns an error unless order is a permutation of 0 to n-1.
func CheckOrder(order []int, n int) error {
	if len(order) != n {
		return fmt.Errorf("schedule: the order lists %d ranks, want %d", len(order), n)
	}
	position := make([]int, n) // 1 + the position of each rank seen
	for i, r := range order {
		if r < 0 || r >= n {
			return fmt.Errorf("schedule: order[%d] is %d, want 0 to %d", i, r, n-1)
		}
		if position[r] != 0 {
			return fmt.Errorf("schedule: the order lists rank %d twice, at positions %d and %d", r, position[r]-1, i)
		}
		position[r] = i + 1
	}
	return nil
}
