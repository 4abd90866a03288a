package harness

import (
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// A rank's input for element i is base + i%period. Sums stay below 2^24 for up to 250 ranks, so they are
// exact in float32 in any order.
const (
	baseLimit = 1 << 16
	period    = 1021 // a prime, so that a chunk at the wrong offset is unlikely to look right
)

// A buffer provides the inputs of Train's steps on one group and verifies the results.
//
// The inputs depend on the member, the generation and the step, so stale or foreign data gives a wrong
// sum. One more element at the end counts the ranks that were told to stop, so that all stop at the same
// step.
//
// With Plan.Shared, each rank instead fills the buffer once with its rank + 1. The operator is Max, so
// the result of every step is the size of the group.
type buffer struct {
	group    *allreduce.Group
	plan     Plan
	elements []float32
}

func newBuffer(g *allreduce.Group, plan Plan) (*buffer, error) {
	length := slices.Max(plan.Elements) + 1
	if !plan.Shared {
		return &buffer{group: g, plan: plan, elements: make([]float32, length)}, nil
	}

	elements, err := allreduce.Alloc[float32](g, length)
	if err != nil {
		return nil, err
	}
	for i := range elements {
		elements[i] = float32(g.Rank() + 1)
	}
	return &buffer{group: g, plan: plan, elements: elements}, nil
}

func (b *buffer) free() error {
	if !b.plan.Shared {
		return nil
	}
	return allreduce.Free(b.group, b.elements)
}

func (b *buffer) operator() reduce.Op {
	if b.plan.Shared {
		return reduce.Max
	}
	return reduce.Sum
}

// base returns the first element of a member's input.
func (b *buffer) base(memberID string, step int) int {
	key := fmt.Appendf(nil, "%d %s %d %d", b.plan.Salt, memberID, b.group.Generation(), step)
	return int(crc32.ChecksumIEEE(key) % baseLimit)
}

// fill returns the part of the buffer that the step reduces, with this rank's input.
func (b *buffer) fill(step int, wantStop bool) []float32 {
	if b.plan.Shared {
		return b.elements
	}

	length := b.plan.Elements[step%len(b.plan.Elements)]
	x := b.elements[:length+1]
	base := b.base(b.group.MemberID(), step)
	for i := range length {
		x[i] = float32(base + i%period)
	}

	x[length] = 0
	if wantStop {
		x[length] = 1
	}
	return x
}

// verify checks the result x of a step, and reports whether any rank wants to stop.
func (b *buffer) verify(x []float32, step int) (stop bool, err error) {
	ranks := b.group.Size()
	sumOfBases := 0
	for _, m := range b.group.Members() {
		sumOfBases += b.base(m.ID, step)
	}

	length := len(x) - 1
	for i, got := range x[:length] {
		want := ranks
		if !b.plan.Shared {
			want = sumOfBases + ranks*(i%period)
		}
		if got != float32(want) {
			return false, fmt.Errorf("element %d is %v, want %d", i, got, want)
		}
	}

	stop = !b.plan.Shared && x[length] > 0
	return stop, nil
}
