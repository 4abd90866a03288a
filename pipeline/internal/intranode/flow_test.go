package intranode

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// startFlow begins a flow for j, and maps the buffers once the peers have begun it too.
func (n *testNode) startFlow(j *job.Job) (*Flow, task) {
	f := n.NewFlow()
	f.Begin(j)
	return f, start(func() error {
		if err := f.AwaitPeers(n.t.Context()); err != nil {
			return err
		}
		return f.Map()
	})
}

// TestFlowMapsBuffers includes a rank that shares its source but not its result, which an AllReduce needs too.
func TestFlowMapsBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 100
		nodes := newHost(t, 0, 1, 2)
		layout := schedule.Layout{Collective: schedule.AllReduce, Ranks: 3, Chunks: 3, Elem: 1, Count: size}

		flows := make([]*Flow, len(nodes))
		begins := make([]task, len(nodes))
		for rank, n := range nodes {
			j := &job.Job{Layout: layout, Source: n.share(pattern(rank, size)), Result: n.share(pattern(10+rank, size))}
			j.Wire = &job.Wire{Prescale: float64(rank + 1)}
			if rank == 2 {
				j.Result.Shared = nil
			}
			flows[rank], begins[rank] = n.startFlow(j)
		}

		for i, f := range flows {
			require.NoError(t, begins[i].result(t))
			source, result := f.Buffers(1)
			assert.Equal(t, pattern(1, size), source.Bytes())
			assert.Equal(t, pattern(11, size), result.Bytes())
			assert.Equal(t, 2.0, f.Factor(1))

			source, result = f.Buffers(2)
			assert.Zero(t, source.Len()+result.Len())
		}
		for i, n := range nodes {
			assert.True(t, n.mayAccess(n.localRank))
			require.NoError(t, flows[i].End(t.Context()))
			assert.False(t, n.mayAccess(n.localRank))
		}
	})
}

func TestFlowComparesBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		allToAllV := func(rank int, sendEnds, recvEnds []int) *job.Job {
			layout := schedule.Layout{Collective: schedule.AllToAll, Ranks: 2, Chunks: 4, Elem: 1, Rank: rank}
			layout.BlockEnds = sendEnds
			layout.RecvBlockEnds = recvEnds
			return &job.Job{Layout: layout}
		}
		a, b := newPair(t)
		f, first := a.startFlow(allToAllV(0, []int{1, 6}, []int{1, 4}))
		_, second := b.startFlow(allToAllV(1, []int{3, 5}, []int{4, 6}))

		require.NoError(t, first.result(t))
		off, _ := f.SourceOffset(0, 1)
		assert.Equal(t, 1, off)
		assert.ErrorContains(t, second.result(t), "rank 0 sends 5 bytes to rank 1, want 4")
	})
}

// TestRoutesAreIndependent has as many flows in flight as possible.
func TestRoutesAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newHost(t, 1, 4, 6)
		for range job.MaxInFlight {
			var flows []*Flow
			for _, n := range nodes {
				f := n.NewFlow()
				f.Begin(new(job.Job))
				flows = append(flows, f)
			}
			useEachRoute(t, flows)
		}
	})
}

// useEachRoute checks that the counters between the ends of a flow are still zero, and gives each its own value.
func useEachRoute(t *testing.T, flows []*Flow) {
	var count uint64
	for _, from := range flows {
		var indexes []int
		for _, to := range flows {
			if to == from {
				continue
			}

			for _, inputs := range []bool{false, true} {
				out := from.RouteEnd(&program.Route{Peer: to.n.Rank, Inputs: inputs}, true)
				in := to.RouteEnd(&program.Route{Peer: from.n.Rank, Inputs: inputs}, false)
				require.Zero(t, out.Count()+in.Count())
				require.Equal(t, out.Index, in.Index)
				indexes = append(indexes, out.Index)

				count += 2
				out.Publish(count)
				in.Publish(count - 1)
				assert.Equal(t, count, in.PeerCount())
				assert.Equal(t, count-1, out.PeerCount())
			}
		}
		assert.ElementsMatch(t, []int{0, 1, 2, 3}, indexes)
	}
}
