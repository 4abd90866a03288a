package membership

import (
	"context"
	"iter"
	"log/slog"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/rendezvous"
)

const ttl = time.Minute

func open(t *testing.T, store rendezvous.Store, rank, size int) *Node {
	n, err := Open(t.Context(), Config{
		Store: store, Launch: rendezvous.Launch{Rank: rank, WorldSize: size}, PeerTimeout: ttl, Log: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	t.Cleanup(func() { n.Close() })
	return n
}

func next(t *testing.T, vote *Vote, nodes ...*Node) []*Generation {
	gens := make([]*Generation, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			var err error
			gens[i], err = n.Next(t.Context(), vote)
			assert.NoError(t, err)
		})
	}
	wg.Wait()
	return gens
}

type job struct {
	store   *rendezvous.Memory
	clients []*rendezvous.MemoryClient
	nodes   []*Node
	gens    []*Generation
}

// withJob runs f in virtual time on three members, of which rank 0 is the coordinator.
func withJob(t *testing.T, f func(t *testing.T, j *job)) {
	synctest.Test(t, func(t *testing.T) {
		j := &job{store: rendezvous.NewMemory()}
		defer j.store.Close()
		for rank := range 3 {
			j.clients = append(j.clients, j.store.Client())
			defer j.clients[rank].Close()
			j.nodes = append(j.nodes, open(t, j.clients[rank], rank, 3))
			synctest.Wait()
		}
		j.gens = next(t, nil, j.nodes...)
		f(t, j)
	})
}

func TestMissingRanksAreLoggedAfterTwoSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		n := open(t, rendezvous.NewMemory(), 0, 2)
		n.log = slog.New(slog.NewTextHandler(&log, nil))
		logOfWait := func(d time.Duration) string {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			_, err := n.Next(ctx, nil)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			return log.String()
		}
		assert.Empty(t, logOfWait(2*time.Second))
		assert.Contains(t, logOfWait(3*time.Second), "1 of 2 joined")
	})
}

func TestSharedOutageBlamesNobody(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		for _, c := range j.clients {
			c.Pause()
		}
		<-time.After(3 * ttl)
		require.ErrorIs(t, j.gens[0].State().StoreErr, rendezvous.ErrUnreachable)
		for _, c := range j.clients {
			c.Resume()
			<-time.After(ttl / 3)
		}
		<-time.After(2 * ttl)
		assert.Nil(t, j.gens[0].State().Abort)
		assert.NoError(t, j.gens[0].State().StoreErr)
	})
}

func TestPartitionedMemberIsFenced(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.clients[0].Pause()
		start := time.Now()
		assert.Len(t, next(t, &Vote{}, j.nodes[1:]...)[0].Members, 2)
		assert.InDelta(t, ttl, time.Since(start), float64(time.Second))
		j.clients[0].Resume()
		_, err := j.nodes[0].Next(t.Context(), &Vote{})
		assert.ErrorIs(t, err, ErrEvicted)
	})
}

func TestAgreeInOlderGenerationReportsEviction(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		next(t, &Vote{}, j.nodes...)
		next(t, &Vote{Exclude: []int{2}}, j.nodes[:2]...)
		synctest.Wait()
		_, err := j.gens[2].Agree(t.Context(), 1)
		assert.ErrorIs(t, err, ErrEvicted)
	})
}

func TestExcludedCoordinatorIsNotAwaited(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.clients[0].Pause()
		start := time.Now()
		next(t, &Vote{Exclude: []int{0}}, j.nodes[1:]...)
		assert.Zero(t, time.Since(start))
	})
}

func TestCrashedRunDoesNotBlockTheNext(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		for _, c := range j.clients {
			c.Pause()
			c.Crash()
		}
		g := next(t, nil, open(t, j.store, 0, 2), open(t, j.store, 1, 2))[0]
		assert.Equal(t, 1, g.Generation)
		assert.NotEqual(t, j.gens[0].ID, g.ID)
	})
}

func TestDuplicateRank(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := rendezvous.NewMemory()
		defer store.Close()
		open(t, store.Client(), 1, 2)
		synctest.Wait()
		_, err := open(t, store.Client(), 1, 2).Next(t.Context(), nil)
		assert.ErrorAs(t, err, new(*rendezvous.DuplicateRankError))
	})
}

func TestExitedProcessIsEvictedEarly(t *testing.T) {
	cmd := exec.Command("true")
	if hostinfo.PIDNamespace() == "" || cmd.Run() != nil {
		t.Skip("requires /proc and true(1)")
	}
	synctest.Test(t, func(t *testing.T) {
		store := rendezvous.NewMemory()
		defer store.Close()
		n := open(t, store, 0, 2)
		peer := n.m.self
		peer.ID, peer.Slot, peer.PID = "peer", 1, cmd.Process.Pid
		lease, err := store.Grant(t.Context(), ttl) // never expires
		require.NoError(t, err)
		_, err = n.execute(t.Context(), n.prefix, write(rendezvous.Put(presencePrefix+peer.ID, encode(&presence{self: peer}), lease.ID)))
		require.NoError(t, err)
		g := next(t, nil, n)[0]
		<-time.After(time.Second)
		assert.Equal(t, &Abort{Kind: LeaseEnded, Rank: 1, Reporter: -1}, g.State().Abort)
	})
}

// countingStore counts transactions and the keys that watches deliver.
type countingStore struct {
	rendezvous.Store
	count atomic.Int64
}

func (s *countingStore) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	s.count.Add(1)
	return s.Store.Txn(ctx, conds, ops...)
}

func (s *countingStore) Watch(ctx context.Context, prefix string) iter.Seq2[rendezvous.Update, error] {
	return func(yield func(rendezvous.Update, error) bool) {
		s.Store.Watch(ctx, prefix)(func(u rendezvous.Update, err error) bool {
			s.count.Add(int64(len(u.Put) + len(u.Deleted)))
			return yield(u, err)
		})
	}
}

func TestTrafficIsLinear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, nodes := &countingStore{Store: rendezvous.NewMemory()}, make([]*Node, 256)
		defer store.Close()
		for rank := range nodes {
			nodes[rank] = open(t, store, rank, len(nodes))
		}
		next(t, nil, nodes...)
		next(t, &Vote{}, nodes...)
		for _, n := range nodes {
			n.Leave(0)
		}
		assert.Less(t, int(store.count.Load())/len(nodes), 40, "messages per member")
	})
}
