package planner

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestValidation breaks one argument of a valid call on rank 0 of 2, with 3 elements of 4 bytes per
// block.
func TestValidation(t *testing.T) {
	p := New(cluster(2, 1))
	for _, c := range []struct {
		collective schedule.Collective
		edit       func(*Call)
		want       string
	}{
		{schedule.AllReduce, func(c *Call) { c.Collective = 0 }, "no valid collective"},
		{schedule.AllReduce, func(c *Call) { c.Type = 0 }, "allreduce: unknown element type"},
		{schedule.AllReduce, func(c *Call) { c.Op = reduce.Op{} }, "operator"},
		{schedule.AllReduce, func(c *Call) { c.SrcLen = 13 }, "src has 13 bytes and dst has 12, want multiples of 4"},
		{schedule.AllReduce, func(c *Call) { c.DstLen = 8 }, "dst has 2 elements, want 3 (the length of src)"},
		{schedule.AllReduce, func(c *Call) { c.Counts = []int{1, 2} }, "takes no counts"},
		{schedule.AllReduce, func(c *Call) {
			c.Type = reduce.TypeOf[[MaxReduceElem + 1]byte]()
			c.DstLen, c.SrcLen = 0, 0
		}, "elements have 16385 bytes, want at most 16384"},
		{schedule.Broadcast, func(c *Call) { c.Root = 2 }, "broadcast: root is 2, want 0 to 1"},
		{schedule.Reduce, func(c *Call) { c.Root = -1 }, "reduce: root is -1, want 0 to 1"},
		{schedule.ReduceScatter, func(c *Call) { c.SrcLen = 20 }, "src has 5 elements, want 6 (2 ranks × 3)"},
		{schedule.AllGather, func(c *Call) { c.DstLen = 20 }, "allgather: dst has 5 elements, want 6 (2 ranks × 3)"},
		{schedule.AllGather, func(c *Call) { c.Counts = []int{} }, "got 0 counts, want 2"},
		{schedule.AllGather, func(c *Call) { c.Counts = []int{3, -1} }, "count for rank 1 of the group is -1"},
		{schedule.AllGather, func(c *Call) { c.Counts = []int{math.MaxInt / 4, 1} }, "count for rank 1 of the group is 1, want 0 to 0"},
		{schedule.AllGather, func(c *Call) { c.Counts = []int{3, 4} }, "dst has 6 elements, want 7 (according to the counts)"},
		{schedule.AllGather, func(c *Call) { c.Counts, c.RecvCounts = []int{3, 3}, []int{3, 3} }, "only for alltoall"},
		{schedule.AllToAll, func(c *Call) { c.SrcLen = 20 }, "src has 5 elements, want a multiple of the world size 2"},
		{schedule.AllToAll, func(c *Call) { c.RecvCounts = []int{3, 3} }, "together with Counts"},
		{schedule.AllToAll, func(c *Call) { c.Counts = []int{3, 3} }, "got 0 counts, want 2"},
		{schedule.AllToAll, func(c *Call) {
			c.Counts, c.RecvCounts = []int{2, 4}, []int{3, 3}
		}, "this rank sends 2 elements to itself but expects 3"},
	} {
		call := newCall(c.collective, f32, 2, 3)
		c.edit(&call)

		_, err := compile(p, call)
		assert.ErrorIs(t, err, errs.ErrInvalid, c.want)
		assert.ErrorContains(t, err, c.want)
	}
	assert.Empty(t, p.templates, "invalid calls must not be cached")
}

func TestValidationWithCachedTemplate(t *testing.T) {
	p := New(cluster(2, 1))
	call := newCall(schedule.AllReduce, f32, 2, 3)
	_, err := compile(p, call)
	assert.NoError(t, err)

	call.DstLen = 8
	_, err = compile(p, call)
	assert.ErrorContains(t, err, "dst has 2 elements, want 3")

	call.SrcLen = 13
	_, err = compile(p, call)
	assert.ErrorContains(t, err, "want multiples of 4")
}

// TestCheckOverlap places both buffers in one array, on rank 1 of 2. A block has 4 bytes, so this rank's
// block starts at offset 4 of a buffer that holds both.
func TestCheckOverlap(t *testing.T) {
	cfg := cluster(2, 1)
	cfg.Rank = 1
	buf := mem.Bytes(make([]byte, 16))

	for _, c := range []struct {
		collective     schedule.Collective
		dstOff, srcOff int
		want           string // part of the error, or "" for none
	}{
		{collective: schedule.AllReduce, dstOff: 0, srcOff: 0}, // in place
		{collective: schedule.AllReduce, dstOff: 0, srcOff: 4}, // disjoint
		{collective: schedule.AllReduce, dstOff: 0, srcOff: 3, want: "same slice or disjoint slices"},
		{collective: schedule.AllGather, dstOff: 0, srcOff: 4}, // in place
		{collective: schedule.AllGather, dstOff: 0, srcOff: 0, want: "this rank's block"},
		{collective: schedule.ReduceScatter, dstOff: 4, srcOff: 0}, // in place
		{collective: schedule.ReduceScatter, dstOff: 0, srcOff: 0, want: "this rank's block"},
		{collective: schedule.AllToAll, dstOff: 0, srcOff: 8}, // disjoint
		{collective: schedule.AllToAll, dstOff: 0, srcOff: 0, want: "no in-place form"},
	} {
		call := newCall(c.collective, reduce.TypeOf[byte](), 2, 4)
		var layout schedule.Layout
		require.NoError(t, New(cfg).Layout(&layout, &call))

		err := CheckOverlap(&layout, buf.Slice(c.dstOff, call.DstLen), buf.Slice(c.srcOff, call.SrcLen))
		if c.want == "" {
			assert.NoError(t, err, "%+v", c)
		} else {
			assert.ErrorContains(t, err, c.want, "%+v", c)
		}
	}
}
