package membership

import (
	"context"
	"iter"
	"log/slog"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

const ttl = time.Minute

// open starts a node that is closed when the test ends.
func open(t *testing.T, store rendezvous.Store, rank, size int) *Node {
	n, err := Open(t.Context(), Config{
		Store:       store,
		Launch:      launcher.Launch{Rank: rank, WorldSize: size},
		PeerTimeout: ttl,
		Log:         slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	t.Cleanup(func() { n.Close() })
	return n
}

// next calls Next on all nodes concurrently and returns their generations.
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

// A job is a group in its first generation. Its slices are indexed by rank.
type job struct {
	store   *rdzv.Memory
	clients []*rdzv.MemoryClient
	nodes   []*Node
	gens    []*Generation
}

// withJob runs f in virtual time on three members, of which rank 0 is the coordinator.
func withJob(t *testing.T, f func(t *testing.T, j *job)) {
	synctest.Test(t, func(t *testing.T) {
		j := &job{store: rdzv.NewMemory()}
		defer j.store.Close()

		const size = 3
		for rank := range size {
			client := j.store.Client()
			defer client.Close()
			j.clients = append(j.clients, client)
			j.nodes = append(j.nodes, open(t, client, rank, size))
			synctest.Wait() // lets rank 0 claim the role before the others start
		}
		j.gens = next(t, nil, j.nodes...)

		f(t, j)
	})
}

func TestMissingRanksAreLoggedAfterTwoSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		n := open(t, rdzv.NewMemory(), 0, 2)
		n.family.log = slog.New(slog.NewTextHandler(&log, nil))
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

// All leases expire in an outage, and the members return one by one. The coordinator must wait for the
// others instead of reporting them as failed.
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

// A rank that closes the world last must not wait for the lease of a rank whose loss only a subgroup has noticed.
// In all other cases, the handover of the store must wait for every rank.
func TestSubgroupTellsWorldOfSilentMember(t *testing.T) {
	tests := []struct {
		name      string
		kind      AbortKind
		delay     time.Duration // between the abort and closing the subgroup
		recovered bool          // the world forms a new generation after the abort
		want      bool
	}{
		{name: "lost peer", kind: LinkFailure, delay: ttl - time.Second, want: true},
		{name: "lost peer whose lease has ended", kind: LinkFailure, delay: ttl + time.Second},
		{name: "lost peer after the world has recovered", kind: LinkFailure, recovered: true},
		{name: "abort by the program", kind: Reported},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			withJob(t, func(t *testing.T, j *job) {
				var children []*Node
				for rank, n := range j.nodes {
					children = append(children, n.Child("subgroup", rank, len(j.nodes)))
				}
				next(t, nil, children...)[1].Abort(Abort{Kind: tt.kind, Rank: 2, Reporter: 1})
				synctest.Wait()

				if tt.recovered {
					next(t, &Vote{}, j.nodes...)
				}
				<-time.After(tt.delay)
				for _, child := range children {
					require.NoError(t, child.Close())
				}

				assert.Equal(t, tt.want, j.nodes[0].expectsSilentMember())
			})
		})
	}
}

// A remoteStore is a Memory store that passes for one in another process.
type remoteStore struct{ rendezvous.Store }

func (remoteStore) InProcess() bool { return false }

func TestLossOfSharedStoreIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		store := rdzv.NewMemory()
		n := open(t, remoteStore{store.Client()}, 0, 1)
		g := next(t, nil, n)[0]
		synctest.Wait()
		n.log = slog.New(slog.NewTextHandler(&log, nil))

		store.Close()
		synctest.Wait()
		assert.Contains(t, log.String(), "the rendezvous store is gone")
		assert.ErrorIs(t, g.State().Lost, ErrStoreLost)
	})
}

func TestPartitionedMemberIsFenced(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.clients[0].Pause()
		start := time.Now()
		survivors := next(t, &Vote{}, j.nodes[1:]...)
		assert.Len(t, survivors[0].Members, 2)
		assert.InDelta(t, ttl, time.Since(start), float64(time.Second)) // they waited for rank 0's lease

		j.clients[0].Resume()
		_, err := j.nodes[0].Next(t.Context(), &Vote{})
		assert.ErrorIs(t, err, ErrEvicted)
	})
}

// The store cannot tell this member of the abort, and will not confirm its departure either.
func TestLeaveIsBriefAfterRelayedAbort(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.clients[1].Pause()
		defer j.clients[1].Resume()

		n := j.nodes[1]
		n.update(func() { n.receive(&request{kind: abortRequest, abort: Relayed{Recorded: true}}) })

		start := time.Now()
		n.Leave(0)
		assert.Less(t, time.Since(start), 2*diagnosisTimeout)
	})
}

func TestSecondLeaveWaitsForFirst(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		j.clients[1].Pause()
		defer j.clients[1].Resume()

		n := j.nodes[1]
		start := time.Now()
		first := make(chan time.Duration, 1)
		go func() {
			n.Leave(0)
			first <- time.Since(start)
		}()
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		n.LeaveContext(ctx, 0)
		assert.Equal(t, time.Second, time.Since(start), "with a context")

		n.Leave(0)
		waited := time.Since(start)
		assert.Equal(t, <-first, waited, "without a context")
	})
}

func TestAgreeInOlderGenerationReportsEviction(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		next(t, &Vote{}, j.nodes...)
		next(t, &Vote{Exclude: []int{2}}, j.nodes[:2]...)
		synctest.Wait()

		// j.gens holds generation 1. Rank 2 has entered generation 2 and is not in generation 3.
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

// A member that has called Shrink expects no new ranks, whichever member it is.
func TestAdmissionNeedsEveryVote(t *testing.T) {
	const nobody = -1
	for _, shrinking := range []int{nobody, 0, 1, 2} {
		withJob(t, func(t *testing.T, j *job) {
			joining := open(t, j.store, 3, 4)
			synctest.Wait()
			joining.update(func() { joining.m.setReady(true) })
			<-time.After(time.Second)

			want := len(j.nodes)
			if shrinking == nobody {
				want++
			}
			var wg sync.WaitGroup
			for rank, n := range j.nodes {
				wg.Go(func() {
					g, err := n.Next(t.Context(), &Vote{Grow: rank != shrinking})
					if assert.NoError(t, err) {
						assert.Len(t, g.Members, want, "rank %d has called Shrink", shrinking)
					}
				})
			}
			wg.Wait()
		})
	}
}

// A healthyPlane is a DataPlane that always connects.
type healthyPlane struct{}

func (healthyPlane) Prepare(context.Context, *rdzv.Handle) error { return nil }
func (healthyPlane) Connect(context.Context, *Generation) error  { return nil }

// After a failed Change, the latest generation may number its ranks in a way that the caller never saw.
func TestExclusionsReferToGenerationInUse(t *testing.T) {
	for _, test := range []struct{ exclude, survivors []int }{
		{exclude: []int{0}, survivors: []int{1, 2}},
		{exclude: []int{1}, survivors: []int{2}},
		{exclude: []int{0, 2}, survivors: []int{1}},
	} {
		withJob(t, func(t *testing.T, j *job) {
			for rank, n := range j.nodes {
				n.Use(j.gens[rank])
			}
			next(t, &Vote{Exclude: []int{0}}, j.nodes[1:]...) // never used

			ctx, cancel := context.WithTimeout(t.Context(), 3*ttl)
			defer cancel()
			var wg sync.WaitGroup
			for _, rank := range test.survivors {
				wg.Go(func() {
					n := j.nodes[rank]
					err := n.Change(ctx, Vote{Exclude: test.exclude}, healthyPlane{}, nil)
					assert.NoError(t, err, "rank %d excludes %v", rank, test.exclude)
					assert.Len(t, n.Latest().Members, len(test.survivors))
				})
			}
			wg.Wait()
		})
	}
}

func TestCrashedRunDoesNotBlockTheNext(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		for _, c := range j.clients {
			c.Pause()
			c.Crash()
		}

		nodes := []*Node{open(t, j.store, 0, 2), open(t, j.store, 1, 2)}
		g := next(t, nil, nodes...)[0]
		assert.True(t, g.First)
		assert.Equal(t, 2, g.Generation) // the old run might only be cut off from the store
		assert.Greater(t, g.Fence, j.gens[0].Fence)
		assert.NotEqual(t, j.gens[0].ID, g.ID)
	})
}

func TestDuplicateRank(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := rdzv.NewMemory()
		defer store.Close()

		// Two processes request rank 1, and rank 0 never arrives.
		open(t, store.Client(), 1, 2)
		synctest.Wait()
		second := open(t, store.Client(), 1, 2)

		_, err := second.Next(t.Context(), nil)
		assert.ErrorAs(t, err, new(*rdzv.DuplicateRankError))
	})
}

func TestExitedProcessIsEvictedEarly(t *testing.T) {
	if hostinfo.PIDNamespace() == "" {
		testenv.Missing(t, "procfs", "the PID namespace is unknown")
	}
	exitedProcess := exec.Command("true")
	testenv.Need(t, "coreutils", exitedProcess.Run)

	synctest.Test(t, func(t *testing.T) {
		store := rdzv.NewMemory()
		defer store.Close()
		n := open(t, store, 0, 2)

		// Forge the join request of a rank on this host whose process has exited.
		peer := n.m.self
		peer.ID = "peer"
		peer.Slot = 1
		peer.PID = exitedProcess.Process.Pid
		lease, err := store.Grant(t.Context(), ttl) // never expires
		require.NoError(t, err)
		request := rendezvous.Put(presencePrefix+peer.ID, encode(&presence{self: peer}), lease.ID)
		_, err = n.execute(t.Context(), n.lineage, write(request))
		require.NoError(t, err)

		g := next(t, nil, n)[0]
		<-time.After(time.Second)
		assert.Equal(t, &Abort{Kind: LeaseEnded, Rank: 1, Reporter: -1, Detail: "exited"}, g.State().Abort)
	})
}

// countingStore counts transactions and the keys that watches deliver, and apart from them leases and watches.
type countingStore struct {
	rendezvous.Store
	count           atomic.Int64
	leases, watches atomic.Int64
}

func (s *countingStore) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	s.count.Add(1)
	return s.Store.Txn(ctx, conds, ops...)
}

func (s *countingStore) Watch(ctx context.Context, prefix string) iter.Seq2[rendezvous.Update, error] {
	s.watches.Add(1)
	return func(yield func(rendezvous.Update, error) bool) {
		for u, err := range s.Store.Watch(ctx, prefix) {
			s.count.Add(int64(len(u.Put) + len(u.Deleted)))
			if !yield(u, err) {
				return
			}
		}
	}
}

func (s *countingStore) Grant(ctx context.Context, ttl time.Duration) (rendezvous.Lease, error) {
	s.leases.Add(1)
	return s.Store.Grant(ctx, ttl)
}

func TestSubgroupsShareLeaseAndWatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &countingStore{Store: rdzv.NewMemory()}
		defer store.Close()
		root := open(t, store, 0, 1)
		next(t, nil, root)

		for i := range 100 {
			child := root.Child(strconv.Itoa(i), 0, 1)
			defer child.Close()
			next(t, nil, child)
		}
		assert.EqualValues(t, 1, store.leases.Load())
		assert.EqualValues(t, 2, store.watches.Load())
	})
}

func TestNameSurvivesTheKey(t *testing.T) {
	for _, name := range []string{"", "world", "a/b,c-1", "größe"} {
		for _, l := range []lineage{rootLineage(name, 3), rootLineage(name, 3).child("1.2")} {
			for _, key := range []string{recordKey, presencePrefix + "id"} {
				gotLineage, gotKey, _ := splitKey(l.key(key))
				assert.Equal(t, l, gotLineage)
				assert.Equal(t, key, gotKey)
			}
			assert.Equal(t, name, l.name())
		}
	}
}

func TestTrafficIsLinear(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		store := &countingStore{Store: rdzv.NewMemory()}
		defer store.Close()

		nodes := make([]*Node, 256)
		for rank := range nodes {
			nodes[rank] = open(t, store, rank, len(nodes))
		}
		next(t, nil, nodes...)
		next(t, &Vote{}, nodes...)
		for _, n := range nodes {
			n.Leave(0)
		}

		// If every member saw a key of every other, this would be at least 256.
		perMember := int(store.count.Load()) / len(nodes)
		assert.Less(t, perMember, 40, "messages per member")
	})
}

func TestOpenSessionWithDoneContext(t *testing.T) {
	c := &Config{Store: rdzv.NewMemory(), Log: slog.New(slog.DiscardHandler)}
	s := newSession(newProcess(operatingSystem{}), sessionKey{}, c.Log)
	defer s.close(t.Context())
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	for range 30 { // a select chooses at random
		require.NoError(t, s.open(ctx, c))
	}

	s.opening <- struct{}{} // as another call does while it dials
	err := s.open(ctx, c)
	assert.ErrorIs(t, err, context.Canceled)
	assert.ErrorIs(t, err, rendezvous.ErrUnreachable)
}

// disconnectedStore reports that its connection has ended, but still delivers updates, like a client whose
// watchers have yet to read the last ones.
type disconnectedStore struct{ rendezvous.Store }

func (disconnectedStore) Connected() bool { return false }

// A rank stops its embedded store right after announcing its departure. A peer may see the end of the connection first.
func TestAwaitStoreWaitsForLastUpdates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := rdzv.NewMemory()
		defer store.Close()
		client := store.Client()
		defer client.Close()

		leaver := open(t, store, 0, 2)
		peer := open(t, &rdzv.Handle{Store: disconnectedStore{client}, Embedded: true}, 1, 2)
		gen := next(t, nil, leaver, peer)[1]

		hasLeft := func(s *State) bool { return s.Peer(0) == Left }
		result := make(chan State, 1)
		go func() { result <- gen.AwaitStore(t.Context(), hasLeft) }()
		synctest.Wait()
		leaver.Leave(0)

		if state := <-result; !hasLeft(&state) {
			t.Error("AwaitStore has returned a state from before the departure")
		}
	})
}
