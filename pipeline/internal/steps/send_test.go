package steps

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// TestOnlyLoanDelaysSender runs the root of a broadcast before its receiver.
func TestOnlyLoanDelaysSender(t *testing.T) {
	tests := []struct {
		name         string
		count        int
		shared, lent bool
	}{
		{name: "short", count: lane.MinMappedChunk - 1, shared: true},
		{name: "private", count: lane.MinMappedChunk},
		{name: "lent", count: lane.MinMappedChunk, shared: true, lent: true},
	}
	for _, test := range tests {
		inGroup(t, test.name, localPair, func(t *testing.T, g *group) {
			q := broadcastOf(test.count)
			q.shared = test.shared
			c := g.prepare(q)

			root := g.startRank(c, 0)
			assert.Equal(t, test.lent, root.isBlocked())
			assert.NoError(t, g.startRank(c, 1).result(t))
			assert.NoError(t, root.result(t))
		})
	}
}

// A started call that has lent its buffer is done only once the loan is returned, so that Finish does not block.
func TestStartedCallAwaitsLoan(t *testing.T) {
	inGroup(t, "broadcast", localPair, func(t *testing.T, g *group) {
		q := broadcastOf(lane.MinMappedChunk)
		q.shared = true
		c := g.prepare(q)

		var call Call
		root := g.ranks[0]
		root.Prepare(&call, c.jobs[0], new(job.Place))
		require.NoError(t, root.Start(&call, nil))
		_, err := root.Advance(t.Context(), &call)
		require.NoError(t, err)

		require.False(t, call.Done())
		condition, _ := call.Condition()
		assert.Equal(t, 1, condition.Rank())

		assert.NoError(t, g.startRank(c, 1).result(t))
		require.True(t, call.Done())

		// A caller that has found the call incomplete just before the return must not wait for anything else.
		condition, isLocal := call.Condition()
		require.True(t, isLocal)
		assert.NoError(t, start(func() error { return root.node.Wait(t.Context(), condition) }).result(t))
		assert.NoError(t, start(func() error { return root.Finish(t.Context(), &call) }).result(t))
	})
}

// cmaMemory emulates cross-memory attach to one buffer.
type cmaMemory struct {
	extension.SharedMemory
	buffer    []byte
	afterRead func()
}

func (m cmaMemory) ReadCMA(dst []byte, _ int, from uintptr) error {
	copy(dst, m.buffer[from-mem.Bytes(m.buffer).Address():])
	m.afterRead()
	return nil
}

// prepareCMA returns a broadcast in which rank 1 reads the root's private memory, and then calls afterRead.
func (g *group) prepareCMA(afterRead func()) *collective {
	return g.prepareCMAOf(lane.MinCMA, afterRead)
}

func (g *group) prepareCMAOf(count int, afterRead func()) *collective {
	c := g.prepare(broadcastOf(count))
	source := &c.jobs[0].Source
	source.InHugePages = true

	g.ranks[0].node.CMA = true
	g.ranks[0].node.Host = transport.Host{Ranks: 2, CPUs: 1}
	g.ranks[1].node.SharedMemory = cmaMemory{g.ranks[1].tr, source.Host, afterRead}
	return c
}

func TestCrossMemoryAttach(t *testing.T) {
	inGroup(t, "broadcast", localPair, func(t *testing.T, g *group) {
		reads := 0
		g.run([]*collective{g.prepareCMA(func() { reads++ })})
		assert.Equal(t, 1, reads)
	})
}

// TestLenderFailsDuringRead checks that a borrower does not accept data that the lender's caller may have changed.
func TestLenderFailsDuringRead(t *testing.T) {
	// Each function returns a collective that calls duringRead on the borrower.
	tests := []struct {
		name             string
		lender, borrower int
		prepare          func(g *group, duringRead func()) *collective
	}{
		{"copy", 0, 1, (*group).prepareCMA},
		{"reduce", 1, 0, func(g *group, duringRead func()) *collective {
			q := request{collective: schedule.Reduce, algorithm: "direct-flat", count: lane.MinMappedChunk, shared: true, elem: reduce.Uint8}
			q.op = reduce.Func("compose", false, func(in, inout []byte) {
				duringRead()
				composeAll(in, inout)
			})
			return g.prepare(q)
		}},
	}
	for _, test := range tests {
		inGroup(t, test.name, localPair, func(t *testing.T, g *group) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			lender := g.ranks[test.lender]
			var lending task
			c := test.prepare(g, sync.OnceFunc(func() {
				cancel()
				require.True(t, lending.isBlocked(), "Revoke must wait for the borrower")
			}))

			lending = start(func() error {
				defer lender.node.Revoke()
				return lender.Run(ctx, c.jobs[test.lender])
			})
			assert.ErrorIs(t, g.complete(c, test.borrower), transport.ErrPeerClosed)

			g.ranks[test.borrower].node.Revoke()
			time.Sleep(extension.SpinDuration) //nolint:forbidigo // the clock is virtual
			assert.ErrorIs(t, lending.result(t), context.Canceled)
		})
	}
}
