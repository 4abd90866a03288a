package diagnose_test

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// A liveJob is a job in a store, whose ranks reply only if a test makes them. It runs in virtual time.
type liveJob struct {
	t       *testing.T
	store   *rdzv.Memory
	clients map[int]*rdzv.MemoryClient
	nodes   map[int]*membership.Node
	spares  int // among the ranks that join

	mu          sync.Mutex
	generations map[int]*membership.Generation
}

func withLiveJob(t *testing.T, f func(*testing.T, *liveJob)) {
	synctest.Test(t, func(t *testing.T) {
		j := &liveJob{
			t:           t,
			store:       rdzv.NewMemory(),
			clients:     map[int]*rdzv.MemoryClient{},
			nodes:       map[int]*membership.Node{},
			generations: map[int]*membership.Generation{},
		}
		t.Cleanup(func() { j.store.Close() })
		f(t, j)
	})
}

// join lets ranks ask for a group of the given size, and returns when nothing more happens.
func (j *liveJob) join(size int, ranks ...int) {
	for _, rank := range ranks {
		client := j.store.Client()
		node, err := membership.Open(j.t.Context(), membership.Config{
			Store:       client,
			Launch:      launcher.Launch{Rank: rank, WorldSize: size},
			Spares:      j.spares,
			Name:        "world",
			PeerTimeout: time.Minute,
			Log:         slog.New(slog.DiscardHandler),
		})
		require.NoError(j.t, err)
		j.t.Cleanup(func() {
			node.Close()
			client.Close()
		})

		j.clients[rank] = client
		j.nodes[rank] = node
		go j.next(rank, node, nil)
	}
	synctest.Wait()
}

// next waits for the next generation of a rank.
func (j *liveJob) next(rank int, node *membership.Node, vote *membership.Vote) {
	g, _ := node.Next(j.t.Context(), vote) // fails if the test ends first
	j.mu.Lock()
	defer j.mu.Unlock()
	j.generations[rank] = g
}

// reply makes rank answer with text.
func (j *liveJob) reply(rank int, text []byte) {
	j.mu.Lock()
	defer j.mu.Unlock()
	go j.generations[rank].ServeInspections(j.t.Context(), func(context.Context, bool) []byte { return text })
}

// replyWith makes the ranks that have a record in g answer with it.
func (j *liveJob) replyWith(g group) {
	for _, r := range g {
		j.reply(r.Group.Rank, encode(j.t, r))
	}
}

func encode(t *testing.T, records ...*observe.Record) []byte {
	var b bytes.Buffer
	require.NoError(t, observe.Write(&b, records...))
	return b.Bytes()
}

// query returns the report, and the states of the ranks of its only group.
func (j *liveJob) query() (*diagnose.Report, []diagnose.State) {
	r, err := diagnose.Query(j.t.Context(), j.store, time.Second)
	require.NoError(j.t, err)
	require.Len(j.t, r.Groups, 1)

	var states []diagnose.State
	for _, rank := range r.Groups[0].Ranks {
		states = append(states, rank.State)
	}
	return r, states
}

func TestQueryWhileJoining(t *testing.T) {
	withLiveJob(t, func(t *testing.T, j *liveJob) {
		j.join(3, 1)
		r, states := j.query()
		assert.Equal(t, []diagnose.State{diagnose.NotJoined, diagnose.Joining, diagnose.NotJoined}, states)
		assert.Equal(t, []string{"world: missing-call [0 2]"}, findings(r))
	})
}

// TestQueryWithDifferentSizes checks that the table has room for every rank that is joining.
func TestQueryWithDifferentSizes(t *testing.T) {
	withLiveJob(t, func(t *testing.T, j *liveJob) {
		j.join(3, 0, 1)
		j.join(6, 5)   // beyond the size of the others
		for range 20 { // the joining ranks come in random order
			_, states := j.query()
			assert.Len(t, states, 6)
		}
	})
}

// TestQueryWithSpare checks that a spare is not a rank, neither before nor after the group has formed.
func TestQueryWithSpare(t *testing.T) {
	withLiveJob(t, func(t *testing.T, j *liveJob) {
		j.spares = 2
		j.join(4, 0, 3)
		r, states := j.query()
		assert.Equal(t, []diagnose.State{diagnose.Joining, diagnose.NotJoined}, states)
		assert.Equal(t, []string{"world: missing-call [1]"}, findings(r))
		assert.Contains(t, r.String(), "Waiting as spares: rank 3 on ")

		j.join(4, 1, 2)
		j.replyWith(world(2))
		r, _ = j.query()
		assert.Empty(t, findings(r))
		assert.Contains(t, r.String(), "Waiting as spares: ranks 2, 3 on ")
	})
}

func TestQueryReplacement(t *testing.T) {
	withLiveJob(t, func(t *testing.T, j *liveJob) {
		j.join(2, 0, 1)
		j.replyWith(world(2))
		j.join(3, 2)

		r, _ := j.query()
		assert.Empty(t, findings(r))
		assert.Contains(t, r.String(), "Waiting for Grow: rank 2 on ")
	})
}

func TestQueryStates(t *testing.T) {
	withLiveJob(t, func(t *testing.T, j *liveJob) {
		j.join(4, 0, 1, 2, 3)
		j.replyWith(world(4)[:1])
		j.nodes[2].Leave(0)
		j.clients[3].Close()
		synctest.Wait()

		r, states := j.query()
		assert.Equal(t, []diagnose.State{diagnose.Idle, diagnose.NoResponse, diagnose.Left, diagnose.Failed}, states)
		assert.Equal(t, []string{"world: silent [1]"}, findings(r))
	})
}

// TestQueryDuringShrink checks that ranks that move on to the next generation do not count as silent.
func TestQueryDuringShrink(t *testing.T) {
	withLiveJob(t, func(t *testing.T, j *liveJob) {
		j.join(2, 0, 1)
		time.AfterFunc(time.Millisecond, func() { j.next(0, j.nodes[0], &membership.Vote{Exclude: []int{1}}) })

		r, states := j.query()
		assert.Equal(t, []diagnose.State{diagnose.Left, diagnose.Left}, states)
		assert.Empty(t, findings(r))
	})
}

// TestQuerySilentRanks has ranks 0 to 3 wait for ranks 4 to 6, which do not reply.
func TestQuerySilentRanks(t *testing.T) {
	withLiveJob(t, func(t *testing.T, j *liveJob) {
		j.join(7, upTo(7)...)
		j.replyWith(world(7).
			inBarrier(0, 4).with(pinged(observe.Unresponsive), 0).
			inBarrier(1, 5).with(pinged(observe.Unreachable), 1).
			inBarrier(2, 4). // has not pinged yet
			inBarrier(3, 6).
			without(4, 5, 6))

		r, _ := j.query()
		assert.Equal(t, []string{"world: frozen [4]", "world: partition [5]", "world: silent [6]"}, findings(r))
	})
}

func TestQueryMalformedReply(t *testing.T) {
	for name, reply := range map[string][]byte{
		"not a record":      []byte("<html>"),
		"no record":         []byte(" "),
		"two records":       encode(t, world(2)...),
		"from another rank": encode(t, world(2)[1]),
		"of another size":   encode(t, world(3)[0]),
	} {
		withLiveJob(t, func(t *testing.T, j *liveJob) {
			j.join(2, 0, 1)
			j.reply(0, reply)
			_, err := diagnose.Query(t.Context(), j.store, time.Second)
			assert.ErrorContains(t, err, "malformed reply from rank 0", name)
		})
	}
}

func TestQueryWithoutStore(t *testing.T) {
	store := rdzv.NewMemory()
	require.NoError(t, store.Close())
	_, err := diagnose.Query(t.Context(), store, time.Second)
	assert.Error(t, err)
}
