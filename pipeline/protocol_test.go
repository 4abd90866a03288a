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
	plain         variant = iota
	prescaled             // float32 on the wire
	widened               // bfloat16, with float32 on the wire
	widenedTo128          // int64, with Int128 on the wire
	userOperator          // has no device kernel
	largeElements         // of 16 KiB, with a user-defined operator
	withCounts
)

// TestSelect has a case on each side of every limit.
func TestSelect(t *testing.T) {
	const KiB, MiB = 1 << 10, 1 << 20
	network := func(ranks int) pipeline.Selector { return pipeline.Selector{WorldSize: ranks} }
	host := func(ranks int) pipeline.Selector {
		return pipeline.Selector{WorldSize: ranks, LocalSize: ranks, StagingBlock: 32 * KiB}
	}
	gpus := host(2)
	gpus.PeerAccess = true
	twoHosts := gpus
	twoHosts.WorldSize = 4

	with := func(p job.Protocol) job.Method { return job.Method{Protocol: p} }
	onCopy := func(p job.Protocol) job.Method { return job.Method{Protocol: p, OnCopy: true} }
	afterPeerAccess := func(p job.Protocol) job.Method { return job.Method{Protocol: p, TriesPeerAccess: true} }
	inSegments := func(p job.Protocol) job.Method { return job.Method{Protocol: p, SegmentSize: 64 * MiB} }

	cases := map[schedule.Collective][]selectCase{
		schedule.AllReduce: {
			{"empty", network(3), "flat", 0, plain, with(job.EagerMesh)},
			{"largest eager", network(3), "flat", 16 * KiB, plain, with(job.EagerMesh)},
			{"above eager", network(3), "flat", 16*KiB + 4, plain, with(job.Pipelined)},
			{"one rank", network(1), "flat", 4, plain, with(job.Pipelined)},
			{"small ring", network(3), "ring", 4, plain, with(job.Pipelined)},
			{"largest Bruck", network(4), "flat", 32*KiB - 32, plain, with(job.EagerBruck)},
			{"above Bruck", network(4), "flat", 32*KiB - 28, plain, with(job.Pipelined)},
			{"between Bruck and eager", network(32), "flat", 8 * KiB, plain, with(job.EagerMesh)},
			{"no full mesh", network(33), "flat", 24 * KiB, plain, with(job.EagerBruck)},
			{"prescaled eager", network(3), "flat", 16 * KiB, prescaled, onCopy(job.EagerMesh)},
			{"widened beyond eager", network(3), "flat", 16 * KiB, widened, onCopy(job.Pipelined)},
			{"widened ring", network(3), "ring", 64 * MiB, widened, with(job.Pipelined)},
			{"huge widened ring", network(3), "ring", 65 * MiB, widened, inSegments(job.Pipelined)},
			{"huge ring", network(3), "ring", 65 * MiB, plain, with(job.Pipelined)},
			{"flat on one host", gpus, "flat", 4, plain, with(job.EagerMesh)},

			{"no local group", network(2), "direct", 4, plain, with(job.NoProtocol)},
			{"largest shared eager", host(2), "direct", 2*KiB - 4, plain, with(job.SharedEager)},
			{"above shared eager", host(2), "direct", 2 * KiB, plain, with(job.SharedDirect)},
			{"prescaled shared eager", host(2), "direct", 4, prescaled, with(job.SharedEager)},
			{"widened shared eager", host(2), "direct", 4, widened, onCopy(job.SharedEager)},
			{"widened beyond shared eager", host(2), "direct", KiB, widened, onCopy(job.SharedDirect)},
			{"largest prescaled copy", host(2), "direct", 16 * KiB, prescaled, onCopy(job.SharedDirect)},
			{"prescaled in place", host(2), "direct", 16*KiB + 4, prescaled, with(job.SharedDirect)},
			{"elements fit a block", host(2), "direct", MiB, largeElements, with(job.SharedDirect)},
			{"elements exceed a block", host(3), "direct", MiB, largeElements, onCopy(job.SharedDirect)},
			{"one large element", host(3), "direct", 16 * KiB, largeElements, with(job.SharedDirect)},
			{"huge direct", host(2), "direct", 65 * MiB, plain, inSegments(job.SharedDirect)},

			{"small on GPUs", gpus, "direct", 4, plain, afterPeerAccess(job.SharedEager)},
			{"large on GPUs", gpus, "direct", MiB, widened, afterPeerAccess(job.SharedDirect)},
			{"no kernel for the operator", gpus, "direct", MiB, userOperator, with(job.SharedDirect)},
			{"no kernel for the datatype", gpus, "direct", MiB, widenedTo128, with(job.SharedDirect)},
		},
		schedule.Broadcast: {
			{"largest eager", network(4), "flat", KiB, plain, with(job.EagerMesh)},
			{"above eager", network(4), "flat", KiB + 4, plain, with(job.Pipelined)},
		},
		schedule.AllGather: {
			{"equal blocks", network(4), "flat", 4, plain, with(job.EagerBruck)},
			{"counts", network(4), "flat", 4, withCounts, with(job.EagerMesh)},
			{"huge", host(2), "direct", 65 * MiB, plain, with(job.SharedDirect)},
		},
		schedule.Scan: {
			{"largest shared eager", gpus, "flat", 16 * KiB, plain, afterPeerAccess(job.SharedEager)},
			{"above shared eager", host(4), "flat", 16*KiB + 4, plain, with(job.EagerBruck)},
			{"widened beyond shared eager", gpus, "flat", 16 * KiB, widened, onCopy(job.Pipelined)},
			{"flat on two hosts", twoHosts, "flat", 4, plain, with(job.EagerBruck)},
			{"chain", gpus, "chain", MiB, plain, afterPeerAccess(job.SharedOrPipelined)},
			{"prescaled chain", gpus, "chain", MiB, prescaled, with(job.Pipelined)},
			{"chain on two hosts", twoHosts, "chain", MiB, plain, with(job.Pipelined)},
			{"chain of one rank", host(1), "chain", MiB, plain, with(job.Pipelined)},
		},
		schedule.AllToAll: {
			{"counts", gpus, "pairwise", 4, withCounts, afterPeerAccess(job.SharedOrPipelined)},
			{"counts on two hosts", twoHosts, "pairwise", 4, withCounts, with(job.Pipelined)},
			{"equal blocks", gpus, "pairwise", 4, plain, with(job.Pipelined)},
		},
	}
	for collective, list := range cases {
		for _, c := range list {
			t.Run(collective.String()+"/"+c.name, func(t *testing.T) {
				for rank := range c.group.WorldSize {
					assert.Equal(t, c.want, c.group.Select(c.job(t, collective, rank)), "rank %d", rank)
				}
			})
		}
	}
}

// job returns the prepared job of rank.
func (c *selectCase) job(t *testing.T, collective schedule.Collective, rank int) *pipeline.Job {
	ranks := c.group.WorldSize
	sched, err := schedule.Lookup(collective, c.algorithm, schedule.Shape{Ranks: ranks})
	require.NoError(t, err)
	p, err := program.Compile(sched, rank)
	require.NoError(t, err)

	j := &pipeline.Job{Program: p}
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
	case userOperator, largeElements:
		op = reduce.Func("last", false, func(_, _ []float32) {})
	default:
	}
	if j.Wire != nil {
		j.Wire.Job = &pipeline.Job{Program: p}
	}
	if collective.Reduces() {
		j.Reducer, err = op.Reducer(typ)
		require.NoError(t, err)
	}

	elem := typ.Size()
	if c.variant == largeElements { // Select takes the size from the layout
		elem = 16 << 10
	}
	j.Layout = sched.Layout(elem, c.bytes/elem)
	j.Layout.Rank = rank
	if c.variant == withCounts {
		j.Layout.BlockEnds = schedule.BlockEnds(slices.Repeat([]int{c.bytes / elem}, ranks), elem)
		if collective.HasPairBlocks() {
			j.Layout.RecvBlockEnds = j.Layout.BlockEnds
		}
	}
	j.Prepare(pipeline.MaxEagerSize)
	return j
}
