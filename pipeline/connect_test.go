package pipeline_test

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// A connector opens the connections of one rank of a testGroup. The lower rank of each pair dials.
type connector struct {
	tr          transport.Transport
	l           transport.Listener
	rank, lanes int
	addrs       *[]string                         // by rank
	accepted    map[transport.Peer]transport.Conn // may arrive before they are needed
	peers       []int                             // all peers requested so far
}

func (c *connector) connect(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	c.peers = append(c.peers, peers...)
	all := map[int][]transport.Conn{}
	var acceptErr error
	var accepting sync.WaitGroup
	accepting.Go(func() {
		for _, peer := range peers {
			for lane := 0; lane < c.lanes && peer < c.rank && acceptErr == nil; lane++ {
				for p := (transport.Peer{Rank: peer, Lane: lane}); c.accepted[p] == nil && acceptErr == nil; {
					var conn transport.Conn
					if conn, acceptErr = c.l.Accept(ctx); acceptErr == nil {
						c.accepted[conn.Peer()] = conn
					}
				}
			}
		}
	})
	var dialErr error
	for _, peer := range peers {
		for lane := 0; lane < c.lanes && peer > c.rank && dialErr == nil; lane++ {
			var conn transport.Conn
			conn, dialErr = c.tr.Dial(ctx, (*c.addrs)[peer], transport.Peer{Rank: peer, Lane: lane})
			all[peer] = append(all[peer], conn)
		}
	}
	accepting.Wait()
	for _, peer := range peers {
		for lane := 0; lane < c.lanes && peer < c.rank; lane++ {
			all[peer] = append(all[peer], c.accepted[transport.Peer{Rank: peer, Lane: lane}])
		}
	}
	return all, errors.Join(acceptErr, dialErr)
}

// TestConnectsOnDemand checks that each program opens only the connections that it needs and that
// earlier programs have not opened.
func TestConnectsOnDemand(t *testing.T) {
	leak.Check(t)
	const ranks, lanes = 8, 2
	for _, worldSize := range []int{0, ranks} { // without and with the eager protocol
		g := newUnconnectedGroup(t, ranks, pipeline.Config{WorldSize: worldSize}, lanes, nil)
		for _, step := range []struct {
			plan  schedule.Plan
			count int
			want  int // cumulative number of peers of rank 0
		}{
			{planOf(schedule.AllReduce, "ring", ranks), 1000, 2},
			{planOf(schedule.AllReduce, "flat", ranks), 1, map[int]int{0: 7, ranks: 4}[worldSize]},
			{planOf(schedule.AllReduce, "chain", ranks), 50_000, map[int]int{0: 7, ranks: 4}[worldSize]},
			{planOf(schedule.AllReduce, "pairwise", ranks), 100_000, 7},
			{planOf(schedule.AllReduce, "flat", ranks), 5000, 7},
			{planOf(schedule.AllReduce, "ring", ranks), 100_000, 7},
		} {
			src := sources(ranks, step.count)
			want := rankSum(src, step.count)
			if step.plan.Name == "ring" {
				want = ringSum(src, step.count)
			}
			noErrors(t, g.run(step.plan, reduce.Sum, step.count, src, src, true))
			for rank := range src {
				assert.True(t, reducetest.SameBits(want, src[rank]), "rank %d: wrong sum with %s", rank, step.plan.Name)
			}
			assert.Len(t, g.connectors[0].peers, step.want, "%s", step.plan.Name)
		}
	}
}

// TestConnectIsAborted checks that a blocked Connect reports the peer it is waiting for and returns
// on Abort or cancellation.
func TestConnectIsAborted(t *testing.T) {
	leak.Check(t)
	cause := errors.New("injected failure")
	for _, abort := range []bool{true, false} {
		g := newUnconnectedGroup(t, 3, pipeline.Config{}, 1, nil)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			for g.runners[1].WaitingFor() != 2 {
				runtime.Gosched()
			}
			if abort {
				g.runners[1].Abort(cause)
			} else {
				cancel()
			}
		}()
		err := g.runners[1].Connect(ctx, []int{2})
		cancel()
		assert.ErrorIs(t, err, map[bool]error{true: cause, false: context.Canceled}[abort])
		assert.Equal(t, -1, g.runners[1].WaitingFor())
	}
}
