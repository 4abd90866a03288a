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
		// Only blocks belong to a rank. Other chunks keep their numbers.
		if c.HasBlocks() {
			out = appendRenumbered(out, s, c, order)
		} else {
			out = append(out, s)
		}
	}
	return out
}

// appendRenumbered renumbers the blocks of s and appends one step per contiguous range, in
// ascending order. A send and its receive cover the same chunks, so they are split identically.
func appendRenumbered(steps []Step, s Step, c Collective, order []int) []Step {
	chunks := make([]int, 0, s.Hi-s.Lo)
	for block := s.Lo; block < s.Hi; block++ {
		chunks = append(chunks, renumbered(block, c, order))
	}
	slices.Sort(chunks)

	for len(chunks) > 0 {
		first := chunks[0]
		length := 1
		for length < len(chunks) && chunks[length] == first+length {
			length++
		}
		steps = append(steps, Step{s.Op, s.Peer, first, first + length})
		chunks = chunks[length:]
	}
	return steps
}

// renumbered converts the number of a block from positions in order to ranks.
func renumbered(block int, c Collective, order []int) int {
	n := len(order)
	switch {
	case c.HasPairBlocks():
		from, to := block/n, block%n
		return pairChunk(order[from], order[to], n)
	case block >= n: // a further part of a divided block, whose entry in the Division changes instead
		return block
	}
	return order[block]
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
