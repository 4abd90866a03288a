package program

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

// TestLocalRoutes checks, for every algorithm, what the receiver of a local message assumes about its
// sender. It reads the sender's memory without asking, so a wrong assumption would go unnoticed.
func TestLocalRoutes(t *testing.T) {
	maxRanks := 13
	if testing.Short() {
		maxRanks = 6
	}

	for c, name := range plantest.Algorithms() {
		for ranks := 3; ranks <= maxRanks; ranks++ {
			shape := schedule.Shape{Ranks: ranks, Root: ranks / 2, Hosts: plantest.HostsOf(ranks, 2, 3, 5), Shared: true}
			sched, err := schedule.Lookup(c, name, shape)
			require.NoError(t, err)

			for _, mode := range []Mode{Plain, Widened, Encoded} {
				if mode == Plain || c.Reduces() {
					checkLocalRoutes(t, sched, mode)
				}
			}
		}
	}
}

func checkLocalRoutes(t *testing.T, sched *schedule.Schedule, mode Mode) {
	var programs []*Program
	for rank := range sched.Ranks {
		p, err := CompileFor(sched, rank, mode)
		if err != nil || p.Flow == nil { // the direct algorithms run only on one host
			require.Contains(t, sched.Name, "direct")
			return
		}
		programs = append(programs, p)
	}

	for rank, p := range programs {
		label := fmt.Sprintf("%v %s, mode %d, rank %d of %d", sched.Collective, sched.Name, mode, rank, sched.Ranks)
		local := sched.LocalRanks(rank)
		routes := 0
		for _, out := range p.Flow.Out {
			require.Equal(t, slices.Contains(local, out.Peer), out.Local, label)
			if out.Local {
				routes++
				checkLocalRoute(t, p, programs[out.Peer], out, label)
			}
		}
		if routes > 0 {
			assert.LessOrEqual(t, routes, sched.LocalRoutes(len(local)), label)
		}
	}
}

func checkLocalRoute(t *testing.T, sender, receiver *Program, out Route, label string) {
	i := slices.IndexFunc(receiver.Flow.In, func(in Route) bool { return in.Peer == sender.Rank && in.Inputs == out.Inputs })
	require.GreaterOrEqual(t, i, 0, label)
	in := receiver.Flow.In[i]
	require.Len(t, in.Ops, len(out.Ops), label)

	layout := sender.Schedule.Layout(1, 0)
	for k := range out.Ops {
		send, recv := &sender.Flow.Ops[out.Ops[k]], &receiver.Flow.Ops[in.Ops[k]]
		chunk := sender.Chunks[send.Chunk]
		require.Equal(t, chunk, receiver.Chunks[recv.Chunk], label)

		_, inSource := layout.Source(sender.Rank, chunk)
		_, inResult := layout.Result(sender.Rank, chunk)
		from := send.From[0].In
		if !layout.Collective.Reduces() {
			assert.True(t, inSource || !inResult || from == Result, label)
			continue
		}

		assert.Equal(t, send.Final, recv.Final, label)
		if out.Inputs {
			assert.Equal(t, Source, from, label)
		}
		if out.Inputs && sender.Schedule.Hierarchical() {
			assert.True(t, receiver.Flow.MayBorrow(in.Ops[k]), label)
		}
		if send.Final && inResult {
			assert.Equal(t, Result, from, label)
		}
	}
}
