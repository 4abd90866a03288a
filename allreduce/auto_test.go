package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

const startDelay = 5 * time.Second // see AutoRank

// A fleet is a cluster of workers without ranks. It identifies them by numbers that Join does not know.
type fleet struct {
	*cluster
	results [len(cluster{}.groups)]chan error // of the latest Join
}

func newFleet(t *testing.T, size int, cfg allreduce.Config) *fleet {
	f := &fleet{cluster: newCluster(t, 0, cfg)}
	f.cfg.Rank = allreduce.AutoRank
	f.cfg.WorldSize = size
	return f
}

// start makes the workers call Join, each after the previous one has come to rest.
func (f *fleet) start(workers ...int) {
	for _, w := range workers {
		f.clients[w] = f.store.Client()
		f.startOn(w, f.clients[w])
	}
}

func (f *fleet) startOn(w int, store rendezvous.Store) {
	cfg := f.cfg
	cfg.Store = store
	result := make(chan error, 1)
	f.results[w] = result
	f.groups[w] = nil

	go func() {
		g, err := allreduce.Join(f.t.Context(), cfg)
		if err == nil {
			f.groups[w] = g
		}
		result <- err
	}()
	synctest.Wait()
}

// await waits until Join has succeeded on the workers.
func (f *fleet) await(workers ...int) {
	f.t.Helper()
	f.requireOn(func(w int) error { return <-f.results[w] }, workers...)
}

// kill ends a worker that is in Join. Its keys remain until its lease expires.
func (f *fleet) kill(w int) {
	f.clients[w].Pause()
	f.clients[w].Close()
	require.Error(f.t, <-f.results[w])
}

// requireGroup checks that the workers, and no others, form a working group with the launch ranks 0 to n-1.
func (f *fleet) requireGroup(workers ...int) {
	f.t.Helper()
	f.requireOn(f.barrier, workers...)

	var ranks []int
	for _, w := range workers {
		g := f.groups[w]
		require.Equal(f.t, len(workers), g.Size())
		require.Equal(f.t, g.Rank(), g.Members()[g.Rank()].LaunchRank)
		require.NotContains(f.t, ranks, g.Rank())
		ranks = append(ranks, g.Rank())
	}
}

// run returns when the workers have formed the first group of a run.
func (f *fleet) run(workers ...int) {
	f.t.Helper()
	f.start(workers...)
	f.await(workers...)
	f.requireGroup(workers...)
}

// rejoin makes the workers close their group and call Join again, one after the other.
func (f *fleet) rejoin(workers ...int) {
	for _, w := range workers {
		f.groups[w].Close()
		<-time.After(time.Second)
		f.startOn(w, f.clients[w])
	}
}

func TestWorkersStartWhenAllHaveArrived(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 3, cfg)
		f.start(0, 1)
		<-time.After(time.Minute)
		require.Empty(t, f.results[0])

		start := time.Now()
		f.start(2)
		f.await(0, 1, 2)
		assert.Less(t, time.Since(start), time.Second)
		f.requireGroup(0, 1, 2)
	})
}

func TestWorkersStartWithMinSize(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 2
		f := newFleet(t, 5, cfg)
		f.start(0)
		<-time.After(time.Minute)

		start := time.Now()
		f.start(1)
		<-time.After(startDelay - time.Second)
		f.start(2)
		f.await(0, 1, 2)
		assert.WithinDuration(t, start.Add(startDelay), time.Now(), time.Second/2)
		f.requireGroup(0, 1, 2)

		f.start(3, 4)
		f.requireOn(f.grow, 0, 1, 2)
		f.await(3, 4)
		f.requireGroup(0, 1, 2, 3, 4)
		assert.True(t, f.groups[0].Members()[4].Late)
	})
}

func TestStartDelayFitsInJoinTimeout(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 1
		cfg.JoinTimeout = time.Second
		newFleet(t, 2, cfg).run(0)
	})
}

func TestWorkersStartIfEnoughArriveJustInTime(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 2
		f := newFleet(t, 4, cfg)
		f.start(0)
		<-time.After(defaultJoinTimeout - startDelay/2)
		f.start(1)
		f.await(0, 1)
		f.requireGroup(0, 1)
	})
}

func TestJoinTimeoutCountsWorkers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 3
		f := newFleet(t, 4, cfg)
		f.start(0)
		<-time.After(time.Second)
		f.start(1)
		f.cfg.Rank = 2
		f.start(2)

		err := <-f.results[0]
		assert.ErrorIs(t, err, allreduce.ErrTimeout)
		assert.ErrorContains(t, err, "join as one of 4 workers: 2 of 4 workers have arrived, and MinSize (RINGO_MIN_SIZE) is 3 "+
			"(not counting 1 with a rank; set RINGO_RANK=auto on all workers or on none)")
		assert.Error(t, <-f.results[1])
		assert.Error(t, <-f.results[2])
	})
}

func TestJoinTimeoutOfRankMentionsWorkers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 2, cfg)
		f.cfg.Rank = 0
		f.start(0)
		<-time.After(10 * time.Second)
		f.cfg.Rank = allreduce.AutoRank
		f.start(1)

		assert.ErrorContains(t, <-f.results[0], "not counting 1 without a rank; set RINGO_RANK=auto on all workers or on none")
		assert.Error(t, <-f.results[1])
	})
}

func TestWorkersWithDifferentSizes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 3, cfg)
		f.start(0)
		f.cfg.WorldSize = 4
		f.start(1)
		for w := range 2 {
			err := <-f.results[w]
			assert.ErrorIs(t, err, allreduce.ErrConfigMismatch)
			assert.ErrorContains(t, err, "world size")
		}
	})
}

// Worker 0 is the one that would assign the ranks. The request of worker 1 is still in the store when the others
// arrive, so it gets a rank.
func TestEarlyCrashCostsNoRank(t *testing.T) {
	for victim := range 2 {
		t.Run(fmt.Sprint("worker ", victim), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				f := newFleet(t, 3, cfg)
				f.start(0, 1)
				f.kill(victim)

				start := time.Now()
				f.start(2, 3)
				f.await(1-victim, 2, 3)
				assert.WithinDuration(t, start.Add(transport.DefaultPeerTimeout), time.Now(), 2*time.Second)
				f.requireGroup(1-victim, 2, 3)
			})
		})
	}
}

// A dyingStore is the client of a worker that dies just before one of its transactions.
type dyingStore struct {
	*rdzv.MemoryClient
	remaining int
	died      chan struct{}
}

func (s *dyingStore) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	s.remaining--
	if s.remaining == 0 {
		s.Crash()
		close(s.died)
	}
	return s.MemoryClient.Txn(ctx, conds, ops...)
}

// The first worker dies at each step of Join in turn. Either the others start over with its replacement, or their Join
// returns and they recover.
func TestWorkerDiesDuringJoin(t *testing.T) {
	for step, survived := 1, false; !survived; step++ {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			cfg.MinSize = 3
			f := newFleet(t, 3, cfg)
			store := &dyingStore{MemoryClient: f.store.Client(), remaining: step, died: make(chan struct{})}
			f.startOn(0, store)
			f.start(1, 2)
			if err := <-f.results[0]; err == nil {
				select {
				case <-store.died:
					f.groups[0].Close()
				default:
					survived = true
					f.await(1, 2)
					return
				}
			}

			f.start(3)
			f.await(1, 2)
			synctest.Wait()
			if startedOver := len(f.results[3]) > 0; !startedOver {
				f.requireOn(f.shrink, 1, 2) // waits for worker 3, because of MinSize
			}
			f.await(3)
			f.requireGroup(1, 2, 3)
		})
	}
}

func TestSurplusWorkerReplacesFailedOne(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 3, cfg)
		f.run(0, 1, 2)
		f.start(3)
		<-time.After(3 * defaultJoinTimeout)
		require.Empty(t, f.results[3])

		f.requireOn(func(w int) error {
			next, err := f.groups[w].Grow(t.Context())
			assert.Same(t, f.groups[w], next)
			return err
		}, 0, 1, 2)

		vacant := f.groups[1].Rank()
		f.crash(1)
		f.requireOn(f.shrink, 0, 2)
		assert.Equal(t, 2, f.groups[0].Size(), "without spares, Shrink adds no rank")
		f.requireOn(f.grow, 0, 2)
		f.await(3)
		f.requireGroup(0, 2, 3)
		assert.Equal(t, vacant, f.groups[3].Rank())
	})
}

func TestWorkerWithLargerSizeEnlargesJob(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 2, cfg)
		f.run(0, 1)
		f.cfg.WorldSize = 3
		f.start(2)
		f.requireOn(f.grow, 0, 1)
		f.await(2)
		f.requireGroup(0, 1, 2)
	})
}

func TestLastWorkersAreSpares(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.Spares = 2
		f := newFleet(t, 4, cfg)
		f.run(0, 1)
		f.start(2)
		<-time.After(time.Second)

		f.crash(0)
		f.requireOn(f.shrink, 1)
		f.await(2)
		f.requireGroup(1, 2)

		f.start(3)
		<-time.After(time.Second)
		f.close()
		assert.ErrorIs(t, <-f.results[3], allreduce.ErrFinished)
	})
}

func TestLateWorkerDoesNotRepeatFinishedJob(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 1
		f := newFleet(t, 3, cfg)
		f.run(0, 1, 2)
		f.crash(2)
		f.requireOn(f.shrink, 0, 1)
		f.close()

		f.start(3)
		err := <-f.results[3]
		assert.ErrorIs(t, err, allreduce.ErrFinished)
		assert.ErrorContains(t, err, "RINGO_JOB")

		f.run(4, 5)
	})
}

func TestNewWorkersStartJobAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 3, cfg)
		f.run(0, 1, 2)
		fence := f.groups[0].Fence()
		for w := range 3 {
			f.clients[w].Pause() // so that the leases remain
			f.clients[w].Close()
		}
		f.close()

		f.run(3, 4, 5)
		assert.Greater(t, f.groups[3].Fence(), fence)
		assert.False(t, f.groups[3].Members()[0].Late)
	})
}

// Two workers are waiting, so the first survivor to join again would be enough for a new run.
func TestSurvivorsJoinAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 3, cfg)
		f.run(0, 1, 2)
		f.start(3, 4)
		<-time.After(time.Second)

		f.rejoin(0, 1, 2)
		f.await(0, 1, 2)
		f.requireGroup(0, 1, 2)
		<-time.After(time.Second)

		f.crash(0)
		assert.Error(t, errors.Join(f.on(f.barrier, 1, 2)...))
		f.rejoin(1, 2)
		f.await(1, 2)
		synctest.Wait()
		admitted := 3 + slices.IndexFunc(f.results[3:5], func(result chan error) bool { return len(result) > 0 })
		f.await(admitted)
		f.requireGroup(1, 2, admitted)

		f.close()
		assert.ErrorIs(t, <-f.results[3+4-admitted], allreduce.ErrFinished)
	})
}

// cutOff makes the workers lose the store for long enough that their leases end.
func (f *fleet) cutOff(workers ...int) {
	for _, w := range workers {
		f.clients[w].Pause()
	}
	<-time.After(3 * transport.DefaultPeerTimeout)
}

func TestSurplusWorkerLeavesCutOffJobAlone(t *testing.T) {
	for name, timesOut := range map[string]bool{"waits": false, "times out": true} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.MinSize = 1
				f := newFleet(t, 3, cfg)
				f.run(0, 1, 2)
				f.start(3)
				<-time.After(time.Second)

				f.cutOff(0, 1, 2)
				require.Empty(t, f.results[3])
				if timesOut {
					err := <-f.results[3]
					assert.ErrorIs(t, err, allreduce.ErrTimeout)
					assert.ErrorContains(t, err, "3 members of the previous run have lost the store")
				}

				for w := range 3 {
					f.clients[w].Resume()
				}
				<-time.After(3 * transport.DefaultPeerTimeout)
				f.requireGroup(0, 1, 2)

				f.close()
				if !timesOut {
					assert.ErrorIs(t, <-f.results[3], allreduce.ErrFinished)
				}
			})
		})
	}
}

func TestSurplusWorkerStartsWhenCutOffJobHasDied(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 1
		f := newFleet(t, 2, cfg)
		f.run(0, 1)
		f.start(2)
		f.cutOff(0, 1)

		f.crash(0)
		f.crash(1)
		f.await(2)
		f.requireGroup(2)
	})
}

func TestLateWorkerDoesNotReviveWaitingOnes(t *testing.T) {
	for _, waiting := range [][]int{{3}, {3, 4}} {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			f := newFleet(t, 3, cfg)
			f.run(0, 1, 2)
			f.start(waiting...)
			<-time.After(time.Second)

			f.close()
			end := time.Now()
			<-time.After(time.Second)
			f.start(5)
			for _, w := range waiting {
				assert.ErrorIs(t, <-f.results[w], allreduce.ErrFinished)
			}
			assert.Less(t, time.Since(end), 5*time.Second)
			assert.ErrorContains(t, <-f.results[5], "1 of 3 workers have arrived")
		})
	}
}

// newEagerFleet returns a fleet in which a single worker is enough for a run.
func newEagerFleet(t *testing.T, size int, cfg allreduce.Config) *fleet {
	cfg.MinSize = 1
	return newFleet(t, size, cfg)
}

// requireFinished starts the workers, and checks that they get ErrFinished.
func (f *fleet) requireFinished(workers ...int) {
	f.t.Helper()
	f.start(workers...)
	for _, w := range workers {
		require.ErrorIs(f.t, <-f.results[w], allreduce.ErrFinished)
	}
}

func TestRestartedWorkersDoNotRepeatFinishedJob(t *testing.T) {
	tests := map[string]func(*testing.T, allreduce.Config){
		"as many as have finished": func(t *testing.T, cfg allreduce.Config) {
			f := newEagerFleet(t, 2, cfg)
			f.run(0, 1)
			f.crash(1)
			f.requireOn(f.shrink, 0)
			f.close()
			f.requireFinished(2)
			f.run(3, 4)
		},
		"more than have finished": func(t *testing.T, cfg allreduce.Config) {
			f := newEagerFleet(t, 3, cfg)
			f.run(0, 1, 2)
			f.crash(1)
			f.crash(2)
			f.requireOn(f.shrink, 0)
			f.close()
			f.requireFinished(3, 4)
		},
		"it has missed the start": func(t *testing.T, cfg allreduce.Config) {
			f := newEagerFleet(t, 2, cfg)
			f.run(0)
			f.close()
			f.requireFinished(1)
		},
		"another has replaced it": func(t *testing.T, cfg allreduce.Config) {
			f := newEagerFleet(t, 2, cfg)
			f.run(0, 1)
			f.start(2)
			f.crash(1)
			f.requireOn(f.shrink, 0)
			f.requireOn(f.grow, 0)
			f.await(2)
			f.close()
			f.requireFinished(3)
		},
		"the survivor has joined again": func(t *testing.T, cfg allreduce.Config) {
			f := newEagerFleet(t, 2, cfg)
			f.run(0, 1)
			f.crash(1)
			f.requireOn(f.shrink, 0)
			f.rejoin(0)
			f.await(0)
			f.requireGroup(0)
			f.close()
			f.requireFinished(2)
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) { inVirtualTime(t, test) })
	}
}

// The new worker is there before the second member is back, and would complete the run.
func TestNewWorkerDoesNotDisplaceReturningMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 2, cfg)
		f.run(0, 1)
		f.start(2)
		<-time.After(time.Second)
		f.close()

		f.startOn(0, f.clients[0])
		f.start(3)
		<-time.After(time.Second)
		f.startOn(1, f.clients[1])
		f.await(0, 1)
		f.requireGroup(0, 1)

		<-time.After(time.Second)
		f.close()
		assert.ErrorIs(t, <-f.results[2], allreduce.ErrFinished)
		assert.ErrorIs(t, <-f.results[3], allreduce.ErrFinished)
	})
}

// A restartingStore is a client of a fleet's store, which the test replaces with an empty one.
type restartingStore struct {
	*rdzv.MemoryClient
	emptySince time.Time
	successor  chan *rdzv.Memory
}

func (s *restartingStore) EmptySince() time.Time { return s.emptySince }

func (s *restartingStore) DialSuccessor(ctx context.Context) (rdzv.Store, error) {
	select {
	case store := <-s.successor:
		return store.Client(), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// restartStore runs workers 0 and 1, replaces their store, and starts workers 2 and 3 in the new store. The old workers
// find that store after delay.
func restartStore(t *testing.T, cfg allreduce.Config, delay time.Duration) *fleet {
	f := newEagerFleet(t, 2, cfg)
	successor := make(chan *rdzv.Memory, 2)
	start := func(emptySince time.Time, workers ...int) {
		for _, w := range workers {
			f.clients[w] = f.store.Client()
			f.startOn(w, &restartingStore{MemoryClient: f.clients[w], emptySince: emptySince, successor: successor})
		}
	}
	start(time.Time{}, 0, 1)
	f.await(0, 1)

	f.store.Close()
	f.store = rdzv.NewMemory()
	start(time.Now(), 2, 3)
	<-time.After(delay)
	successor <- f.store
	successor <- f.store
	return f
}

func TestRestartedStoreStartsNoSecondRun(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := restartStore(t, cfg, startDelay-time.Second)
		<-time.After(3 * defaultJoinTimeout)
		require.Empty(t, f.results[2])
		f.requireGroup(0, 1)

		f.close()
		assert.ErrorIs(t, <-f.results[2], allreduce.ErrFinished)
		assert.ErrorIs(t, <-f.results[3], allreduce.ErrFinished)
	})
}

func TestRestartedStoreStartsJobAgainAfterFailure(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := restartStore(t, cfg, 0)
		<-time.After(time.Minute)

		f.groups[0].Abort(errors.New("the program has failed"))
		<-time.After(time.Minute)
		require.Empty(t, f.results[2], "the members have yet to close the group")
		f.close()
		f.await(2, 3)
		f.requireGroup(2, 3)
	})
}

func TestFirstRunEndsIfItFindsSecondInRestartedStore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := restartStore(t, cfg, 2*startDelay)
		f.await(2, 3)
		synctest.Wait()

		for _, err := range f.on(f.barrier, 0, 1) {
			assert.ErrorIs(t, err, allreduce.ErrEvicted)
		}
		f.requireGroup(2, 3)
	})
}

func TestOnlyWaitingWorkersOfSameSizeFillNextRun(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.MinSize = 2
		f := newFleet(t, 4, cfg)
		f.run(0, 1)
		f.cfg.WorldSize = 5
		f.start(2)
		f.cfg.WorldSize = 4
		f.start(3)
		<-time.After(time.Second)

		f.rejoin(0, 1)
		f.await(0, 1, 3)
		f.requireGroup(0, 1, 3)

		f.requireOn(f.grow, 0, 1, 3)
		f.await(2)
		f.requireGroup(0, 1, 2, 3)
	})
}

func TestInspectNumbersWaitingWorkers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		f := newFleet(t, 2, cfg)
		f.run(0, 1)
		f.start(2)

		lineages, err := membership.Inspect(t.Context(), f.store, time.Second)
		require.NoError(t, err)
		require.Len(t, lineages[0].Joining, 1)
		assert.Equal(t, 2, lineages[0].Joining[0].LaunchRank)

		f.close()
		assert.ErrorIs(t, <-f.results[2], allreduce.ErrFinished)
	})
}

// setVariables sets variables that are given as "A=1 B=2".
func setVariables(t *testing.T, text string) {
	for variable := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
}

func TestResolveAutoRank(t *testing.T) {
	const store = "RINGO_STORE=ringo://127.0.0.1:1 RINGO_INSECURE=true "
	byConfig := allreduce.Config{Rank: allreduce.AutoRank}
	withSize := allreduce.Config{Rank: allreduce.AutoRank, WorldSize: 3}
	pair := allreduce.Config{Name: "pair", Rank: 1, WorldSize: 2}
	tests := []struct {
		name, variables string
		cfg             allreduce.Config
		rank, size      int
		err             string
	}{
		{name: "variables", variables: store + "RINGO_RANK=auto RINGO_WORLD_SIZE=4", rank: allreduce.AutoRank, size: 4},
		{name: "rank in Config", variables: store + "RINGO_RANK=1 RINGO_WORLD_SIZE=4", cfg: byConfig, rank: allreduce.AutoRank, size: 4},
		{name: "both in Config", variables: store, cfg: withSize, rank: allreduce.AutoRank, size: 3},
		{name: "own ranks", variables: store + "RINGO_RANK=auto RINGO_WORLD_SIZE=4", cfg: pair, rank: 1, size: 2},
		{name: "alone", variables: "RINGO_RANK=auto RINGO_WORLD_SIZE=1", size: 1},
		{name: "no size", variables: store, cfg: byConfig, err: "set Config.WorldSize or RINGO_WORLD_SIZE"},
		{name: "no store", variables: "RINGO_RANK=auto RINGO_WORLD_SIZE=4", err: "RINGO_STORE is not set, but RINGO_RANK=auto"},
		{name: "tcp", variables: "RINGO_RANK=auto RINGO_WORLD_SIZE=4 RINGO_STORE=tcp://127.0.0.1:1", err: "RINGO_STORE=ringo://HOST:PORT"},
		{
			name:      "ring order",
			variables: store + "RINGO_RANK=auto RINGO_WORLD_SIZE=2",
			cfg:       allreduce.Config{Tuning: allreduce.Tuning{RingOrder: []int{1, 0}}},
			err:       "leave it nil",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			setVariables(t, tt.variables)
			got, err := tt.cfg.Resolve()
			if tt.err != "" {
				assert.ErrorIs(t, err, allreduce.ErrInvalid)
				assert.ErrorContains(t, err, tt.err)
				return
			}
			require.NoError(t, err)
			assert.Equal(t, tt.rank, got.Rank)
			assert.Equal(t, tt.size, got.WorldSize)
		})
	}
}

func TestWorkerRefusesEmbeddedStore(t *testing.T) {
	store := &rdzv.Handle{Store: rdzv.NewMemory(), Embedded: true}
	defer store.Close()
	_, err := allreduce.Join(t.Context(), allreduce.Config{Rank: allreduce.AutoRank, WorldSize: 2, Store: store})
	assert.ErrorContains(t, err, "a rank serves the store")
}

// With the variables, the process is one worker, so each Join forms another group. This one has no peers.
func TestWorkerJoinsSeveralGroups(t *testing.T) {
	setVariables(t, "RINGO_RANK=auto RINGO_WORLD_SIZE=1")
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.Store = rendezvous.NewMemory()
		defer cfg.Store.Close()

		for _, name := range []string{"", "", "other"} {
			cfg.Name = name
			g, err := allreduce.Join(t.Context(), cfg)
			require.NoError(t, err)
			defer g.Close()
			assert.Zero(t, g.Rank())
		}
	})
}
