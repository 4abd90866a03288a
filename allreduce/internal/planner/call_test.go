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
			c.Type, c.DstLen, c.SrcLen = reduce.TypeOf[[MaxReduceElem + 1]byte](), 0, 0
		}, "elements have 16385 bytes, want at most 16384"},
		{schedule.Broadcast, func(c *Call) { c.Root = 2 }, "broadcast: root is 2, want 0 to 1"},
		{schedule.Reduce, func(c *Call) { c.Root = -1 }, "reduce: root is -1, want 0 to 1"},
		{schedule.ReduceScatter, func(c *Call) { c.SrcLen = 20 }, "src has 5 elements, want 6 (2 ranks × 3)"},
		{schedule.AllGather, func(c *Call) { c.DstLen = 20 }, "allgather: dst has 5 elements, want 6 (2 ranks × 3)"},
		{schedule.AllGather, func(c *Call) { c.Counts = []int{} }, "got 0 counts, want 2"},
		{schedule.AllGather, func(c *Call) { c.Counts = []int{3, -1} }, "count for rank 1 is -1"},
		{schedule.AllGather, func(c *Call) { c.Counts = []int{math.MaxInt / 4, 1} }, "count for rank 1 is 1, want 0 to 0"},
		{schedule.AllGather, func(c *Call) { c.Counts = []int{3, 4} }, "dst has 6 elements, want 7 (according to the counts)"},
		{schedule.AllGather, func(c *Call) { c.Counts, c.RecvCounts = []int{3, 3}, []int{3, 3} }, "only for alltoall"},
		{schedule.AllToAll, func(c *Call) { c.SrcLen = 20 }, "src has 5 elements, want a multiple of the world size 2"},
		{schedule.AllToAll, func(c *Call) { c.RecvCounts = []int{3, 3} }, "together with Counts"},
		{schedule.AllToAll, func(c *Call) { c.Counts = []int{3, 3} }, "got 0 counts, want 2"},
		{schedule.AllToAll, func(c *Call) {
			c.Counts, c.RecvCounts = []int{2, 4}, []int{3, 3}
		}, "rank 0 sends 2 elements to itself but expects 3"},
	} {
		call := newCall(c.collective, f32, 2, 3)
		c.edit(&call)
		_, err := p.Lookup(&call)
		assert.ErrorIs(t, err, errs.ErrInvalid, c.want)
		assert.ErrorContains(t, err, c.want)
	}
	assert.Empty(t, p.cache, "invalid calls must not be cached")
}

func TestCheckOverlap(t *testing.T) {
	cfg := cluster(2, 1)
	cfg.Rank = 1
	buf := mem.Bytes(make([]byte, 16))
	for _, c := range []struct {
		collective     schedule.Collective
		dstOff, srcOff int
		want           string
	}{
		{schedule.AllReduce, 0, 0, ""},
		{schedule.AllReduce, 0, 4, ""},
		{schedule.AllReduce, 0, 3, "same slice or disjoint slices"},
		{schedule.AllGather, 0, 4, ""},
		{schedule.AllGather, 0, 0, "this rank's block"},
		{schedule.ReduceScatter, 4, 0, ""},
		{schedule.ReduceScatter, 0, 0, "this rank's block"},
		{schedule.AllToAll, 0, 8, ""},
		{schedule.AllToAll, 0, 0, "no in-place form"},
	} {
		call := newCall(c.collective, reduce.TypeOf[byte](), 2, 4)
		l, err := New(cfg).Layout(&call)
		require.NoError(t, err)
		err = CheckOverlap(&l, buf.Slice(c.dstOff, call.DstLen), buf.Slice(c.srcOff, call.SrcLen))
		if c.want == "" {
			assert.NoError(t, err, "%+v", c)
		} else {
			assert.ErrorContains(t, err, c.want, "%+v", c)
		}
	}
}
