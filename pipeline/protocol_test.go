package pipeline_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// A selectCase is a call, and the method that all ranks must select for it.
type selectCase struct {
	name      string
	group     pipeline.Selector
	algorithm string
	bytes     int // of the buffer, or of a block
	variant   variant
	want      job.Method
}

// A variant is the way in which a selectCase differs from a plain float32 collective.
type variant int

const (
	plain        variant = iota
	prescaled            // float32 on the wire
	widened              // bfloat16, with float32 on the wire
	widenedTo128         // int64, with Int128 on the wire
	userOperator         // has no device kernel
	withCounts
)

// TestSelect has a case on each side of every limit.
func TestSelect(t *testing.T) {
	const KiB, MiB = 1 << 10, 1 << 20
	network := func(ranks int) pipeline.Selector { return pipeline.NewSelector(ranks, 0, false) }
	host := func(ranks int) pipeline.Selector {
		return pipeline.NewSelector(ranks, ranks, false)
	}
	gpus := pipeline.NewSelector(2, 2, true)
	twoHosts := pipeline.NewSelector(4, 2, true)

	steps := job.Method{Protocol: job.Steps}
	onCopy := job.Method{Protocol: job.Steps, OnCopy: true}
	withinHost := job.Method{Protocol: job.Steps, WithinHost: true}
	afterPeerAccess := job.Method{Protocol: job.Steps, WithinHost: true, TriesPeerAccess: true}
	short := func(m job.Method) job.Method {
		m.Short = true
		return m
	}
	pipelined := job.Method{Protocol: job.Pipelined}
	inSegments := func(size int, m job.Method) job.Method {
		m.SegmentSize = size
		return m
	}

	cases := map[schedule.Collective][]selectCase{
		schedule.AllReduce: {
			{"empty", network(3), "flat", 0, plain, steps},
			{"largest small", network(3), "flat", 16 * KiB, plain, steps},
			{"above small", network(3), "flat", 16*KiB + 4, plain, pipelined},
			{"one rank", network(1), "flat", 4, plain, pipelined},
			{"small ring", network(3), "ring", 4, plain, pipelined},
			{"largest mesh", network(32), "flat", 4, plain, steps},
			{"no full mesh", network(33), "flat", 4, plain, pipelined},
			{"small without a mesh", network(33), "recursive-doubling", 16 * KiB, plain, steps},
			{"small prescaled", network(3), "flat", 16 * KiB, prescaled, onCopy},
			{"widened beyond small", network(3), "recursive-doubling", 16 * KiB, widened, pipelined},
			{"widened ring", network(3), "ring", 256 * MiB, widened, pipelined},
			{"huge widened ring", network(3), "ring", 257 * MiB, widened, inSegments(256*MiB, pipelined)},
			{"huge ring", network(3), "ring", 257 * MiB, plain, pipelined},
			{"flat on one host", gpus, "flat", 4, plain, steps},

			{"no local group", network(2), "direct", 4, plain, job.Method{}},
			{"direct on two hosts", twoHosts, "direct", 4, plain, job.Method{}},
			{"small direct", host(2), "direct-flat", 4, plain, short(withinHost)},
			{"large direct", host(2), "direct", 64 * MiB, plain, withinHost},
			{"huge direct", host(2), "direct", 65 * MiB, plain, inSegments(64*MiB, withinHost)},
			{"prescaled direct", host(2), "direct", 4, prescaled, withinHost},
			{"widened direct", host(3), "direct", MiB, widened, withinHost},

			{"small on GPUs", gpus, "direct-flat", 4, plain, short(afterPeerAccess)},
			{"large on GPUs", gpus, "direct", MiB, widened, afterPeerAccess},
			{"no kernel for the operator", gpus, "direct", MiB, userOperator, withinHost},
			{"no kernel for the datatype", gpus, "direct", MiB, widenedTo128, withinHost},
		},
		schedule.Broadcast: {
			{"largest small", network(40), "binomial", 16 * KiB, plain, steps},
			{"above small", network(40), "binomial", 16*KiB + 4, plain, pipelined},
		},
		schedule.AllGather: {
			{"counts", network(4), "flat", 16 * KiB, withCounts, steps},
			{"huge", host(2), "direct", 65 * MiB, plain, withinHost},
		},
		schedule.Scan: {
			{"direct", gpus, "direct", MiB, plain, afterPeerAccess},
			{"prescaled direct of two", gpus, "direct", MiB, prescaled, afterPeerAccess},
			{"prescaled direct", host(3), "direct", MiB, prescaled, job.Method{}},
			{"prescaled chain", host(3), "chain", MiB, prescaled, pipelined},
			{"small chain on two hosts", twoHosts, "chain", 4, plain, steps},
			{"chain of one rank", host(1), "chain", 4, plain, pipelined},
		},
		schedule.AllToAll: {
			{"counts", gpus, "direct", 4, withCounts, short(afterPeerAccess)},
			{"counts on two hosts", twoHosts, "pairwise", 4, withCounts, pipelined},
			{"equal blocks", twoHosts, "pairwise", 4 * KiB, plain, steps},
			{"large equal blocks", gpus, "pairwise", MiB, plain, pipelined},
		},
	}
	for collective, list := range cases {
		for _, c := range list {
			t.Run(collective.String()+"/"+c.name, func(t *testing.T) {
				for rank := range c.group.WorldSize() {
					assert.Equal(t, c.want, c.group.Select(c.job(t, collective, rank)), "rank %d", rank)
				}
			})
		}
	}
}

// job returns the prepared job of rank.
func (c *selectCase) job(t *testing.T, collective schedule.Collective, rank int) *job.Job {
	ranks := c.group.WorldSize()
	sched, err := schedule.Lookup(collective, c.algorithm, schedule.Shape{Ranks: ranks})
	require.NoError(t, err)
	p, err := program.Compile(sched, rank)
	require.NoError(t, err)

	j := &job.Job{Program: p}
	typ, op := reduce.Float32, reduce.Sum
	switch c.variant {
	case prescaled:
		j.Wire = &job.Wire{From: typ, To: typ}
	case widened:
		typ = reduce.BF16
		j.Wire = &job.Wire{From: typ, To: reduce.Float32}
	case widenedTo128:
		typ = reduce.Int64
		j.Wire = &job.Wire{From: typ, To: reduce.Int128}
	case userOperator:
		op = reduce.Func("last", false, func(_, _ []float32) {})
	default:
	}
	if j.Wire != nil {
		j.Wire.Job = &job.Job{Program: p}
	}
	if collective.Reduces() {
		j.Reducer, err = op.Reducer(typ)
		require.NoError(t, err)
	}

	elem := typ.Size()
	j.Layout = sched.Layout(elem, c.bytes/elem)
	j.Layout.Rank = rank
	if c.variant == withCounts {
		j.Layout.BlockEnds = schedule.BlockEnds(slices.Repeat([]int{c.bytes / elem}, ranks), elem)
		if collective.HasPairBlocks() {
			j.Layout.RecvBlockEnds = j.Layout.BlockEnds
		}
	}
	j.Prepare()
	return j
}
