package steps

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
)

var (
	localPair  = layout{0, 0}
	remotePair = layout{0, 1}
)

// directRequests have one of each kind of sequence within a host.
var directRequests = []request{
	{collective: schedule.AllReduce, algorithm: "direct"},
	{collective: schedule.AllReduce, algorithm: "direct", inPlace: true},
	{collective: schedule.AllReduce, algorithm: "direct-flat", inPlace: true},
	{collective: schedule.Reduce, algorithm: "direct"},
	{collective: schedule.Scan, algorithm: "direct", inPlace: true},
	{collective: schedule.AllGather, algorithm: "direct"},
	{collective: schedule.AllToAll, algorithm: "direct"},
	{collective: schedule.Broadcast, algorithm: "direct", inPlace: true},
}

// TestChunkSizesWithinHost uses the sizes at which a chunk leaves its slot, leaves the short
// loop, and gets another piece.
// maxInline is the length of the longest piece that fits in the slots of a small group.
const maxInline = 496

const maxShort = intranode.MaxShort

func TestChunkSizesWithinHost(t *testing.T) {
	sizes := []int{0, maxInline, maxInline + 1, maxShort, maxShort + 1, 2 * minPiece, maxFinelyDivided + 1}
	inGroup(t, "2 ranks", localPair, func(_ *testing.T, g *group) { g.runSizes(sizes...) })
	inGroup(t, "3 ranks", layout{0, 0, 0}, func(_ *testing.T, g *group) { g.runSizes(0, maxShort, maxFinelyDivided+1) })
}

// runSizes runs directRequests with chunks of the given sizes. If the collective divides its buffer, the last chunk
// is a byte shorter, so it may have a piece less.
func (g *group) runSizes(sizes ...int) {
	for _, q := range directRequests {
		for _, size := range sizes {
			q.count = size
			if !q.collective.HasBlocks() && size > 0 {
				chunks := g.compile(q, 0).Schedule.Chunks
				q.count = max(chunks*size-1, size)
			}

			for _, q.shared = range []bool{false, true} {
				g.run([]*collective{g.prepare(q)})
			}
		}
	}
}

// poolSize returns the number of bytes that a rank can stage without waiting.
func (g *group) poolSize() int {
	n := g.ranks[0].node
	return n.MaxPiece() * n.Capacity(n.MaxPiece())
}

func TestCallLongerThanPool(t *testing.T) {
	inGroup(t, "allreduce", localPair, func(_ *testing.T, g *group) {
		q := request{collective: schedule.AllReduce, algorithm: "direct", count: 3 * g.poolSize()}
		g.run([]*collective{g.prepare(q)})
	})

	inGroup(t, "late receiver", localPair, func(t *testing.T, g *group) {
		c := g.prepare(request{collective: schedule.Broadcast, algorithm: "direct", count: 2 * g.poolSize(), inPlace: true})
		root := g.startRank(c, 0)
		require.True(t, root.isBlocked())
		assert.NoError(t, g.startRank(c, 1).result(t))
		assert.NoError(t, root.result(t))
	})
}

// A pass of a direct algorithm stages at most one piece for each rank, which is what the size of a pool assumes.
func TestSendsPerPass(t *testing.T) {
	others := []request{
		{collective: schedule.ReduceScatter, algorithm: "direct"},
		{collective: schedule.Gather, algorithm: "direct"},
		{collective: schedule.Scatter, algorithm: "direct"},
	}
	for _, ranks := range []int{2, 3, 8, 33, program.MaxLocalRanks} {
		g := &group{t: t, ranks: make([]*rank, ranks)}
		for _, q := range slices.Concat(directRequests, others) {
			for _, self := range []int{0, 1, ranks - 1} {
				sends := 0
				for _, s := range g.compile(q, self).Sequence.Steps {
					if s.Kind == program.Send {
						sends++
					}
				}
				assert.LessOrEqual(t, sends, ranks, "%v on rank %d of %d", q.collective, self, ranks)
			}
		}
	}
}

// The ranks of a prescaled reduction must all use scripts or all use steps, and a script does not scale a local copy.
func TestRanksAgreeOnScripts(t *testing.T) {
	reductions := []request{{collective: schedule.ReduceScatter, algorithm: "direct"}}
	for _, c := range []schedule.Collective{schedule.AllReduce, schedule.Reduce, schedule.Scan} {
		reductions = append(reductions, request{collective: c, algorithm: "direct"}, request{collective: c, algorithm: "direct-flat"})
	}

	for _, ranks := range []int{2, 3, 8, program.MaxLocalRanks} {
		g := &group{t: t, ranks: make([]*rank, ranks)}
		for _, q := range reductions {
			oneHop := g.compile(q, 0).Sequence.OneHop
			for self := range ranks {
				sequence := g.compile(q, self).Sequence
				assert.Equal(t, oneHop, sequence.OneHop, "%v %s on rank %d of %d", q.collective, q.algorithm, self, ranks)
				assert.Empty(t, sequence.Copies, "%v %s on rank %d of %d", q.collective, q.algorithm, self, ranks)
			}
		}
	}
}

func TestPiecesHoldWholeElements(t *testing.T) {
	inGroup(t, "odd size", localPair, func(_ *testing.T, g *group) {
		op := reduce.Func("compose", false, func(in, inout [][7]byte) { composeAll(mem.Of(in).Bytes(), mem.Of(inout).Bytes()) })
		q := request{collective: schedule.AllReduce, algorithm: "direct", count: minPiece, op: op, elem: reduce.TypeOf[[7]byte]()}
		g.run([]*collective{g.prepare(q)})
	})

	inGroup(t, "too large", localPair, func(t *testing.T, g *group) {
		j := g.newJob(request{collective: schedule.AllReduce, algorithm: "direct"}, 0)
		j.Layout = j.Program.Schedule.Layout(2*g.ranks[0].node.MaxPiece(), 2)
		j.Prepare()
		j.Method.Short = false
		assert.ErrorContains(t, g.ranks[0].Run(t.Context(), j), "select another algorithm")
	})
}

// TestPrescaledAverage gives each rank its own factor, which must reach the peer in every form of message.
func TestPrescaledAverage(t *testing.T) {
	inGroup(t, "2 ranks", localPair, func(t *testing.T, g *group) {
		for _, count := range []int{2, 1000, maxShort} {
			for _, q := range []request{{algorithm: "direct"}, {algorithm: "direct", shared: true}, {algorithm: "direct-flat"}} {
				q.collective = schedule.AllReduce
				q.count = count
				q.op = reduce.Avg
				q.elem = reduce.Float32
				c := g.prepare(q)

				for self, j := range c.jobs {
					j.SetWire(&job.Wire{From: q.elem, To: q.elem, Prescale: float64(2 + self), Job: &job.Job{Reducer: j.Reducer}})
					j.Prepare()
					j.Method.Short = intranode.IsShort(j)
					copy(j.Source.Host, repeat(float32(10+90*self), count))
					c.want[self] = repeat((2*10+3*100)/2, count)
				}
				g.run([]*collective{c})
			}
		}
	})
}

func repeat(x float32, count int) []byte { return mem.Of(slices.Repeat([]float32{x}, count)).Bytes() }

// TestMixedCollectives runs collectives that use the channels in different orders.
func TestMixedCollectives(t *testing.T) {
	betweenHosts := []request{
		{collective: schedule.AllReduce, algorithm: bruck},
		{collective: schedule.Broadcast, algorithm: "binomial", inPlace: true},
		{collective: schedule.AllReduce, algorithm: "recursive-doubling", inPlace: true},
		{collective: schedule.Reduce, algorithm: "flat"},
		{collective: schedule.AllToAll, algorithm: "flat"},
	}

	for _, hosts := range []layout{{0, 0, 0}, {0, 1, 2, 3}, {0, 0, 1, 1}, {0, 1, 0, 0}} {
		inGroup(t, fmt.Sprint(hosts), hosts, func(_ *testing.T, g *group) {
			requests := betweenHosts
			if g.withinHost {
				requests = directRequests
			}

			var collectives []*collective
			for _, count := range []int{0, 1, maxInline + 1, program.MaxSmall / 4} {
				for _, q := range requests {
					q.count = count
					collectives = append(collectives, g.prepare(q))
				}
			}
			g.run(collectives)
		})
	}
}

func broadcastOf(count int) request {
	return request{collective: schedule.Broadcast, algorithm: "flat", count: count, inPlace: true}
}

func TestMismatch(t *testing.T) {
	tests := []struct {
		name  string
		hosts layout
		count int
	}{
		{"short", localPair, 1},
		{"long", localPair, maxShort + 1},
		{"remote", remotePair, 1},
		{"remote and empty", remotePair, 0},
	}
	for _, test := range tests {
		inGroup(t, test.name, test.hosts, func(t *testing.T, g *group) {
			// The messages have the same length, so only the fingerprints differ.
			g.startRank(g.prepare(broadcastOf(test.count)), 0)
			scatter := g.prepare(request{collective: schedule.Scatter, algorithm: "flat", count: test.count})

			want := fmt.Sprintf("rank 0 called broadcast of %d, want scatter of %[1]d", test.count)
			assert.EqualError(t, g.startRank(scatter, 1).result(t), want)
		})
	}
}

// TestBlockedCall checks each place at which a call can wait for a peer that never arrives.
func TestBlockedCall(t *testing.T) {
	lent := broadcastOf(lane.MinMappedChunk)
	lent.shared = true
	tests := []struct {
		name    string
		hosts   layout
		request request
		self    int
	}{
		{"short message", localPair, broadcastOf(1), 1},
		{"long message", localPair, broadcastOf(maxShort + 1), 1},
		{"a free block", localPair, broadcastOf(600 << 10), 0},
		{"return of a loan", localPair, lent, 0},
		{"remote message", remotePair, broadcastOf(1), 1},
		{"completion of a send", remotePair, broadcastOf(1), 0},
	}

	errAborted := errors.New("aborted")
	for _, test := range tests {
		for _, want := range []error{context.Canceled, errAborted} {
			inGroup(t, fmt.Sprint(test.name, "/", want), test.hosts, func(t *testing.T, g *group) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				r := g.ranks[test.self]
				c := g.prepare(test.request)

				running := start(func() error { return r.Run(ctx, c.jobs[test.self]) })
				require.True(t, running.isBlocked())
				assert.Equal(t, 1-test.self, r.control.Log.CollectivePeer())

				if errors.Is(want, errAborted) {
					r.control.Abort(errAborted)
					r.tr.Wake()
				} else {
					cancel()
				}
				assert.ErrorIs(t, running.result(t), want)
			})
		}
	}
}

// TestCancelBusyCall cancels a call that never waits, because its peer has lent it the whole input.
func TestCancelBusyCall(t *testing.T) {
	inGroup(t, "reduce", localPair, func(t *testing.T, g *group) {
		count := (passesPerAdvance + 1) * g.ranks[0].node.MaxPiece()
		c := g.prepare(request{collective: schedule.Reduce, algorithm: "direct-flat", count: count, shared: true})
		g.startRank(c, 1)

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		assert.ErrorIs(t, g.ranks[0].Run(ctx, c.jobs[0]), context.Canceled)
	})
}
