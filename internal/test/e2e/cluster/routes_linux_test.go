package cluster

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestLocalPeersUseNoNIC checks that no operation sends the data of two local GPUs through a NIC or
// through host memory.
func TestLocalPeersUseNoNIC(t *testing.T) {
	var steps []step
	for _, op := range operations {
		steps = append(steps,
			step{Op: op, Bytes: 3 << 20, Root: 1},
			step{Op: op, Bytes: 600 << 10, Root: 5, Type: reduce.BF16, Unregistered: true})
	}

	r := run(t, emulator.New(t, emulator.DGXH100(3).Times(2)...), steps...)
	for i, o := range r.steps {
		assert.Zero(t, o.withinHosts(), "step %d: %s", i, steps[i].Op)
		for _, rank := range o {
			// Between hosts, a message in an unregistered buffer passes through bounce buffers. The first and
			// the last rank of a host each have one such message.
			want := 0
			if steps[i].Op == shift && steps[i].Unregistered && rank.Rank%3 != 1 {
				want = rank.Bytes
			}
			assert.EqualValues(t, want, rank.Counters.Driver.HostBytes(), "step %d: %s on rank %d", i, steps[i].Op, rank.Rank)
		}
	}
}

// TestSmallCollectivesUseNoNICLocally is like TestLocalPeersUseNoNIC for the sizes that run as steps,
// which do pass through host memory. They send directly on 6 ranks, and forward the inputs on 8.
func TestSmallCollectivesUseNoNICLocally(t *testing.T) {
	var steps []step
	for _, op := range operations {
		steps = append(steps, step{Op: op, Bytes: 384, Root: 1})
	}

	for _, gpus := range []int{3, 4} {
		r := run(t, emulator.New(t, emulator.DGXH100(gpus).Times(2)...), steps...)
		for i, o := range r.steps {
			assert.Zero(t, o.withinHosts(), "%d GPUs per host: %s", gpus, steps[i].Op)
		}
	}
}

// TestLossOfOneGPU checks the budget for the busiest NIC after a Shrink, and that the other ranks keep
// their NICs.
func TestLossOfOneGPU(t *testing.T) {
	const size, lost = 4 << 20, 11
	var measured []step
	for _, op := range []operation{allReduce, reduceScatter, allGather, broadcast, reduceToRoot, allToAll} {
		measured = append(measured, step{Op: op, Bytes: size, Root: 3})
	}
	measured = append(measured, step{Op: allReduce, Bytes: size, Type: reduce.BF16})
	steps := slices.Concat(measured, []step{{Shrink: []int{lost}}}, measured)

	r := run(t, emulator.New(t, emulator.DGXH100(8).Times(2)...), steps...)
	assert.Empty(t, r.warnings())
	for i, s := range measured {
		before, after := r.steps[i], r.steps[len(measured)+1+i]
		assert.LessOrEqual(t, after.busiestNIC(), 1.25*before.busiestNIC(), "%s", s.Op)
		assert.Zero(t, after.withinHosts(), "%s", s.Op)
		assert.Equal(t, slices.Delete(slices.Clone(before[0].Info.NICs), lost, lost+1), after[0].Info.NICs)
	}
}
