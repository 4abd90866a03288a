package p2p_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// joinPool returns a server and three connected senders, of which the first local share memory with it. The others use TCP.
func joinPool(t *testing.T, local int) (server *rank, senders []*rank) {
	var memory transport.Driver = shm.New(shm.Config{})
	ranks := join(t, setup{size: 4, driver: named{tcp.New(tcp.Config{}), "network"}, configure: func(c *allreduce.Config) {
		if isServer := c.Rank == 3; isServer || c.Rank < local {
			c.Drivers = slices.Insert(c.Drivers, 0, memory)
		}
	}})

	server, senders = ranks[3], ranks[:3]
	for _, from := range senders {
		connectQuietly(from, server)
	}
	return server, senders
}

// post returns when an empty message has left r.
func (r *rank) post(to *rank, tag int) {
	r.t.Helper()
	require.NoError(r.t, r.Do(r.t.Context(), tagged(send(nil, to), tag)))
	eventually(r.t, func() bool {
		r.FlightRecord() // see connectQuietly
		return r == to || r.spy.outstanding.Load() == 0
	})
}

// servings are the ways to receive some messages with tag 0 from any source. They return the sources.
var servings = map[string]func(*rank) []int{
	"Recv": func(r *rank) []int {
		status, err := allreduce.RecvUpTo[byte](r.t.Context(), r.Group, nil, anySource, 0)
		require.NoError(r.t, err)
		return []int{status.Source}
	},
	"Probe": func(r *rank) []int {
		status, err := r.Probe(r.t.Context(), anySource, 0)
		require.NoError(r.t, err)
		r.do(allreduce.RecvRequest[byte](nil, status.Source)).succeeds()
		return []int{status.Source}
	},
	"TryProbe": func(r *rank) []int {
		status, found, err := r.TryProbe(anySource, 0)
		require.NoError(r.t, err)
		require.True(r.t, found)
		r.do(allreduce.RecvRequest[byte](nil, status.Source)).succeeds()
		return []int{status.Source}
	},
	"Start": func(r *rank) (sources []int) {
		request := allreduce.RecvUpToRequest[byte](nil, anySource, 0)
		for _, w := range []*allreduce.Work{r.start(request), r.start(request)} {
			r.wait(w).succeeds()
			sources = append(sources, w.Status().Source)
		}
		return sources
	},
}

const noteTag = 1

// A pool is a way in which the senders keep the server busy.
type pool struct {
	backlog int  // of the first sender, which the server has stored
	notes   int  // the messages with noteTag that the last sender puts before each of the others
	self    bool // the server sends to itself too
}

func TestAnySourceServesInTurn(t *testing.T) {
	for local := range 4 {
		t.Run(fmt.Sprintf("%d local senders", local), func(t *testing.T) {
			server, senders := joinPool(t, local)
			for way, serve := range servings {
				for _, p := range []pool{{}, {backlog: 12}, {notes: 3}, {self: true}, {backlog: 12, notes: 1, self: true}} {
					p.run(server, senders, way, serve)
				}
			}
		})
	}
}

// run replaces each message that the server has received, so that all senders are waiting at all times.
func (p pool) run(server *rank, senders []*rank, way string, serve func(*rank) []int) {
	first, last := senders[0], senders[len(senders)-1]
	if p.self {
		senders = append(slices.Clone(senders), server)
	}

	unreceived := make([]int, len(senders))
	ask := func(from *rank) {
		if from == last {
			for range p.notes {
				from.post(server, noteTag)
			}
			unreceived[from.Rank()] += p.notes
		}
		from.post(server, 0)
		unreceived[from.Rank()]++
	}

	for range p.backlog {
		ask(first)
	}
	first.post(server, noteTag)
	server.do(tagged(recv(nil, first), noteTag)).succeeds()
	for _, from := range senders {
		ask(from)
		ask(from)
	}

	var order []int
	served := make([]int, len(senders))
	for len(order) < 24 {
		for _, source := range serve(server) {
			order = append(order, source)
			served[source]++
			unreceived[source]--
			ask(senders[source])
		}
		require.LessOrEqual(server.t, slices.Max(served)-slices.Min(served), 2, "%s in %+v: %v", way, p, order)
	}

	for source, n := range unreceived {
		for range n {
			require.NoError(server.t, server.Do(server.t.Context(), tagged(recv(nil, senders[source]), anyTag)))
		}
	}
}

// A single pointer to the next sender would give all messages with one tag to the same sender here.
func TestAnySourceServesEachTagInTurn(t *testing.T) {
	const backlog, tags = 6, 3
	server, senders := joinPool(t, 2)
	for _, from := range senders {
		for i := range backlog * tags {
			from.post(server, i%tags)
		}
	}

	var served [tags][3]int
	for i := range len(senders) * backlog * tags {
		status, err := allreduce.RecvUpTo[byte](t.Context(), server.Group, nil, anySource, i%tags)
		require.NoError(t, err)

		counts := served[status.Tag][:]
		counts[status.Source]++
		require.LessOrEqual(t, slices.Max(counts)-slices.Min(counts), 2, "%v", served)
	}
}
