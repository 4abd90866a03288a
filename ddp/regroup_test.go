package ddp

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// A shardedProgram trains in integers, so its result is exactly the same on any ranks. Each element of the
// result depends on all earlier values of its moment.
type shardedProgram struct {
	dir           string
	steps, period int
	seed          uint64 // of the division into parts

	withReducer  bool
	inBackground bool       // the checkpoints before the last one use StartCheckpoint
	onStep       func(*Job) // if not nil, it is called before each update
}

const shardedElements = 11

// randomPart returns the bounds of a rank's part. The parts may be empty, and are not in the order of the ranks.
func randomPart(seed uint64, rank, ranks, n int) (first, end int) {
	random := rand.New(rand.NewPCG(seed, uint64(ranks)))
	bounds := []int{0, n}
	for range ranks - 1 {
		bounds = append(bounds, random.IntN(n+1))
	}
	slices.Sort(bounds)

	place := random.Perm(ranks)[rank]
	return bounds[place], bounds[place+1]
}

// advance updates the moments from the given offset on, and stores their changes of the weights.
func advance(changes, moments, weights []int64, offset, step int) {
	for i := range moments {
		at := offset + i
		moments[i] = 3*moments[i] + weights[(at+1)%len(weights)] + int64(step+at)
		changes[at] = moments[i]
	}
}

// want returns the weights of one process that does not use Ringo.
func (p shardedProgram) want() []int64 {
	weights, moments, changes := make([]int64, shardedElements), make([]int64, shardedElements), make([]int64, shardedElements)
	for step := range p.steps {
		advance(changes, moments, weights, 0, step)
		for i := range weights {
			weights[i] += changes[i]
		}
	}
	return weights
}

// fit trains through all changes of the ranks.
func (p shardedProgram) fit(ctx context.Context, j *Job) ([]int64, error) {
	for {
		weights, err := p.train(ctx, j)
		if !errors.Is(err, ErrRanksChanged) {
			return weights, err
		}
	}
}

func (p shardedProgram) train(ctx context.Context, j *Job) ([]int64, error) {
	first, end := randomPart(p.seed, j.Rank(), j.Size(), shardedElements)
	weights, moments := make([]int64, shardedElements), make([]int64, end-first)
	state := Tensors{NewTensor("moments", moments).Part(first, shardedElements), NewTensor("weights", weights)}

	reducer, err := NewReducer[float32](ctx, j, []int{1})
	if err != nil {
		return nil, err
	}
	defer reducer.Close()

	if err := j.Resume(ctx, p.dir, state); err != nil {
		return nil, err
	}
	if j.Step() < j.DurableStep() {
		return nil, fmt.Errorf("resumed at step %d, although step %d is durable", j.Step(), j.DurableStep())
	}

	for j.Step() < p.steps {
		if j.Step()%p.period == 0 {
			if err := p.checkpoint(ctx, j, state); err != nil {
				return nil, err
			}
		}
		if err := j.Next(ctx, state); err != nil {
			return nil, err
		}
		if p.onStep != nil {
			p.onStep(j)
		}

		own, changes := make([]int64, shardedElements), make([]int64, shardedElements)
		advance(own, moments, weights, first, j.Step())
		err := j.Do(ctx, func(g *allreduce.Group) error {
			copy(changes, own)
			return allreduce.AllReduce(ctx, g, changes, reduce.Sum)
		})
		if err != nil {
			return nil, err
		}
		for i := range weights {
			weights[i] += changes[i]
		}

		if err := p.endStep(ctx, j, reducer); err != nil {
			return nil, err
		}
	}
	return weights, j.Checkpoint(ctx, state)
}

func (p shardedProgram) checkpoint(ctx context.Context, j *Job, state State) error {
	hasFallback := j.Step() > 0 // without any checkpoint, the job could not survive the failure of a rank
	if p.inBackground && hasFallback {
		return j.StartCheckpoint(ctx, state)
	}
	return j.Checkpoint(ctx, state)
}

func (p shardedProgram) endStep(ctx context.Context, j *Job, reducer *Reducer[float32]) (err error) {
	switch {
	case !p.withReducer:
		j.EndStep()
	case j.Step()%2 == 0:
		_, err = reducer.Run(ctx, func() error { return nil })
	default:
		reducer.Begin(ctx, 0)
		_, err = reducer.Wait()
	}
	return err
}

// complete is a rank that must end with the weights of one process.
func (p shardedProgram) complete(t *testing.T) func(context.Context, *Job) {
	return func(ctx context.Context, j *Job) {
		weights, err := p.fit(ctx, j)
		if ctx.Err() == nil && !errors.Is(err, ErrFinished) && !errors.Is(err, ErrLeft) { // a crashed rank is canceled
			require.NoError(t, err)
			assert.Equal(t, p.want(), weights)
		}
	}
}

type observerFunc func(observe.Event)

func (f observerFunc) Observe(_ context.Context, e observe.Event) { f(e) }
func (observerFunc) WantsSpans() bool                             { return false }

// onOperation calls f when the rank with the configuration c starts an operation.
func onOperation(c *allreduce.Config, f func()) {
	c.Observer = observe.Multi(c.Observer, observerFunc(func(e observe.Event) {
		if e.Kind == observe.OperationStarted {
			f()
		}
	}))
}

// afterFirstStep returns p with a new directory, which has the checkpoint after its first step.
func (p shardedProgram) afterFirstStep(t *testing.T) shardedProgram {
	p.dir = testenv.TempDir(t)
	first := p
	first.steps = 1
	newCluster(t, Config{}).run(2, first.complete(t))
	return p
}

// countOperations returns the number of operations of a rank in a run of p without failures.
func (p shardedProgram) countOperations(t *testing.T, ranks, rank int) int {
	var count atomic.Int64
	newCluster(t, Config{}, allreducetest.Configure(func(c *allreduce.Config) {
		if c.Rank == rank {
			onOperation(c, func() { count.Add(1) })
		}
	})).run(ranks, p.complete(t))
	return int(count.Load())
}

// A rank crashes at each of its operations in turn, which include those of writing and reading a checkpoint. The
// survivors either continue, or fail and leave the rest to a second launch.
func TestShardedSurvivesEveryCrash(t *testing.T) {
	const ranks = 3
	random := testenv.Rand(t)
	p := shardedProgram{steps: 4, period: 2, seed: random.Uint64(), inBackground: true}

	for _, victim := range []int{0, 2} {
		operations := p.afterFirstStep(t).countOperations(t, ranks, victim)
		for operation := 2; operation <= operations; operation++ {
			if testing.Short() && random.IntN(8) > 0 {
				continue
			}

			t.Run(fmt.Sprintf("rank %d at %d", victim, operation), func(t *testing.T) {
				crash := allreducetest.FailRank(victim, operation)
				newCluster(t, Config{}, crash).run(ranks, p.afterFirstStep(t).complete(t))

				p := p.afterFirstStep(t)
				newCluster(t, Config{}, crash).run(ranks, func(ctx context.Context, j *Job) {
					if _, err := p.train(ctx, j); err != nil && ctx.Err() == nil {
						assert.ErrorIs(t, err, ErrRanksChanged)
						assert.ErrorContains(t, err, fmt.Sprint("lost the parts of rank ", victim))
					}
				})
				newCluster(t, Config{}).run(4, p.complete(t))
			})
		}
	}
}

// Ranks fail, leave and join at random operations, also while the job regroups.
func TestShardedWithRandomChanges(t *testing.T) {
	runs := 100
	if testing.Short() {
		runs = 10
	}
	for run := range runs {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			random := testenv.Rand(t)
			synctest.Test(t, func(t *testing.T) { testRandomChanges(t, random) })
		})
	}
}

func testRandomChanges(t *testing.T, random *rand.Rand) {
	p := shardedProgram{dir: testenv.TempDir(t), steps: 12, period: 1 + random.IntN(5), seed: random.Uint64()}
	p.withReducer = random.IntN(2) == 0
	p.inBackground = random.IntN(2) == 0
	p.onStep = func(*Job) { compute() }

	// One of the first ranks survives, and starts the later ones.
	ranks, later := 2+random.IntN(4), random.IntN(4)
	survivor := random.IntN(ranks)
	c := newVirtualCluster(t, Config{CheckEvery: 1 + random.IntN(3)})
	arrivals := map[int64]int{}
	for i := range later {
		arrivals[1+random.Int64N(100)] = ranks + i
	}

	type fate struct {
		operation int64
		leaves    bool
	}
	fates := make([]fate, ranks+later)
	for rank := range fates {
		if rank != survivor && random.IntN(2) == 0 {
			fates[rank] = fate{operation: 2 + random.Int64N(150), leaves: random.IntN(3) == 0}
		}
	}

	var startRank func(rank, size int)
	startRank = func(rank, size int) {
		c.Start(rank, size, func(ctx context.Context, group allreduce.Config) error {
			ctx, kill := context.WithCancel(ctx)
			defer kill()

			var job atomic.Pointer[Job]
			var count atomic.Int64
			onOperation(&group, func() {
				operation := count.Add(1)
				if arrival, found := arrivals[operation]; found && rank == survivor {
					startRank(arrival, ranks+later)
				}

				switch j := job.Load(); {
				case operation != fates[rank].operation || j == nil:
				case fates[rank].leaves:
					j.Leave()
				default:
					kill()
				}
			})

			cfg := c.cfg
			cfg.Group = group
			j, err := Join(ctx, cfg)
			if errors.Is(err, ErrFinished) {
				return nil
			}
			require.NoError(t, err)
			defer j.Close()

			job.Store(j)
			p.complete(t)(ctx, j)
			return nil
		})
	}
	for rank := range ranks {
		startRank(rank, ranks)
	}
	c.Wait()
}

// stepCounter counts the steps that the leader begins.
func stepCounter(count *atomic.Int64, then func(*Job)) func(*Job) {
	return func(j *Job) {
		if j.IsLeader() {
			count.Add(1)
		}
		then(j)
		compute()
	}
}

func TestShardedRepeatsNoStepForJoinOrLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := shardedProgram{dir: testenv.TempDir(t), steps: 60, period: 1000}
		c := newVirtualCluster(t, Config{})

		var steps atomic.Int64
		var sizes []int
		p.onStep = stepCounter(&steps, func(j *Job) {
			if j.IsLeader() {
				sizes = append(sizes, j.Size())
			}
			if j.IsLeader() && j.Step() == 3 {
				c.start(2, 3, p.complete(t))
			}
			if j.Rank() == 1 && j.Step() == 50 {
				j.Leave()
			}
		})

		c.run(2, p.complete(t))
		assert.EqualValues(t, p.steps, steps.Load())
		assert.Equal(t, []int{2, 3, 2}, slices.Compact(sizes))
	})
}

// The parts may not fit on fewer ranks.
func TestShardedWaitsForMinSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := shardedProgram{dir: testenv.TempDir(t), steps: 6, period: 2}
		c := newVirtualCluster(t, Config{Group: allreduce.Config{MinSize: 3}})

		var once sync.Once
		var rank func(context.Context, *Job)
		p.onStep = func(j *Job) {
			if j.Rank() == 0 && j.Step() == 3 {
				once.Do(func() {
					_ = crash(j)
					c.start(3, 4, rank)
				})
			}
		}
		rank = func(ctx context.Context, j *Job) {
			_, err := p.train(ctx, j)
			if errors.Is(err, errCrashed) {
				return
			}
			require.ErrorIs(t, err, ErrRanksChanged)
			assert.Equal(t, 3, j.Size())
			p.complete(t)(ctx, j)
		}
		c.run(3, rank)
	})
}

// One survivor has committed the call in which the parts were lost, and the other has not.
func TestShardedRegroupsAfterSplitCommit(t *testing.T) {
	p := shardedProgram{dir: testenv.TempDir(t), steps: 5, period: 2}
	committed := make(chan struct{})
	p.onStep = func(j *Job) {
		if j.Size() == 3 && j.Step() == 3 {
			splitCommit(j, committed)
		}
	}

	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		weights, err := p.fit(ctx, j)
		if !errors.Is(err, errCrashed) {
			require.NoError(t, err)
			assert.Equal(t, p.want(), weights)
		}
	})
}

func ownElement(j *Job) Tensors {
	return Tensors{NewTensor("own", []int64{int64(j.Rank())}).Part(j.Rank(), j.Size())}
}

// The program ignores the error, and the job has no checkpoint to return to.
func TestShardedNeverContinuesWithoutItsParts(t *testing.T) {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		state := ownElement(j)
		require.NoError(t, j.Resume(ctx, dir, state))
		require.NoError(t, j.Next(ctx, state))
		require.NoError(t, j.Check(ctx, state))
		if j.Rank() == 1 {
			_ = j.Do(ctx, func(*allreduce.Group) error { return errCrashed })
			return
		}

		err := j.Do(ctx, func(*allreduce.Group) error { return nil })
		require.ErrorIs(t, err, ErrRanksChanged)

		assert.ErrorContains(t, j.Next(ctx, state), "call Resume after ErrRanksChanged")
		assert.ErrorContains(t, j.Save(ctx, state, func() error { return nil }), "call Resume after ErrRanksChanged")
		assert.ErrorIs(t, j.Checkpoint(ctx, state), allreduce.ErrInvalid)

		err = j.Resume(ctx, dir, ownElement(j))
		assert.ErrorContains(t, err, "no checkpoint to return to")
		assert.NotErrorIs(t, err, ErrRanksChanged)
		assert.Equal(t, err, j.Err())
	})
}

// The first ranks go on as if the joining one had never come.
func TestShardedRefusesJoiningRank(t *testing.T) {
	notDir := filepath.Join(testenv.TempDir(t), "file")
	require.NoError(t, os.WriteFile(notDir, nil, 0o600))

	tests := map[string]struct {
		state State
		dir   string
		want  string
	}{
		"other model":  {Tensors{NewTensor("own", []int64{1}).Part(0, 9)}, testenv.TempDir(t), "sharded, 9 elements"},
		"own values":   {Tensors{NewTensor("own", []int64{1}).Part(2, 3)}, testenv.TempDir(t), "not depend on the number of ranks"},
		"whole tensor": {Tensors{NewTensor("own", []int64{1, 2})}, testenv.TempDir(t), "sharded, 2 elements"},
		"restorer":     {&lazyState{}, testenv.TempDir(t), "Restorer"},
		"no directory": {Tensors{NewTensor("own", []int64{1}).Part(0, 2)}, "", "call Resume"},
		"failed write": {Tensors{NewTensor("own", []int64{1}).Part(0, 2)}, notDir, "must first write a checkpoint"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newVirtualCluster(t, Config{})
				c.run(2, func(ctx context.Context, j *Job) {
					state := ownElement(j)
					require.NoError(t, j.Next(ctx, state))
					j.checkpoints.dir = checkpointDir(test.dir)

					if j.Rank() == 0 {
						c.start(2, 3, func(ctx context.Context, j *Job) {
							err := j.Next(ctx, test.state)
							assert.ErrorIs(t, err, allreduce.ErrMismatch)
							assert.ErrorContains(t, err, test.want)
						})
					}
					for range 100 {
						compute()
						require.NoError(t, j.Next(ctx, state))
					}
					assert.Equal(t, ownElement(j), state)
				})
			})
		})
	}
}

func TestShardedStopsIfLeavingRankCannotBeSaved(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		state := ownElement(j)
		require.NoError(t, j.Next(ctx, state))
		if j.Rank() == 1 {
			j.Leave()
		}

		err := j.Next(ctx, state)
		assert.ErrorIs(t, err, ErrStopped)
		assert.ErrorContains(t, err, "its parts cannot be saved")
	})
}

// The job regroups once, with the spare that its recovery has brought in.
func TestShardedWithSpare(t *testing.T) {
	p := shardedProgram{dir: testenv.TempDir(t), steps: 8, period: 2}
	spares := allreducetest.Configure(func(c *allreduce.Config) { c.Spares = 1 })

	var completed atomic.Int64
	c := newCluster(t, Config{Group: allreduce.Config{MinSize: 3}}, spares, allreducetest.FailRank(1, 60))
	c.run(4, func(ctx context.Context, j *Job) {
		if _, err := p.train(ctx, j); ctx.Err() == nil {
			require.ErrorIs(t, err, ErrRanksChanged)

			weights, err := p.train(ctx, j)
			require.NoError(t, err)
			assert.Equal(t, p.want(), weights)
			completed.Add(1)
		}
	})
	assert.EqualValues(t, 3, completed.Load())
}

// Rank 1 leaves as soon as it has shared its failure, so that rank 0 has to repeat the transaction without it.
func TestResumeRemembersFailureOfDepartedRank(t *testing.T) {
	for _, stateOf := range []func(*Job) Tensors{ownElement, func(*Job) Tensors { return Tensors{counter(0)} }} {
		dirs := []string{testenv.TempDir(t), testenv.TempDir(t)}
		require.NoError(t, os.WriteFile(filepath.Join(dirs[1], "checkpoint-1-500.zip"), []byte("junk"), 0o600))

		left := make(chan struct{})
		newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
			if j.Rank() == 1 {
				defer close(left)
			} else {
				j.barrier = func(g *allreduce.Group, ctx context.Context) error {
					j.barrier = (*allreduce.Group).Barrier
					_ = g.Barrier(ctx)
					<-left
					return &allreduce.RankError{Rank: 1, Err: allreduce.ErrPeerLost}
				}
			}
			assert.ErrorContains(t, j.Resume(ctx, dirs[j.Rank()], stateOf(j)), "damaged")
		})
	}
}

func TestShardedLeaderLeavesWithoutSharedDirectory(t *testing.T) {
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		p := shardedProgram{dir: testenv.TempDir(t), steps: 8, period: 2}
		p.onStep = func(j *Job) {
			if j.Size() == 3 && j.IsLeader() && j.Step() == 4 {
				j.Leave()
			}
		}
		p.complete(t)(ctx, j)
	})
}

func TestShardedIgnoresDirectoryOfJoiningRank(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := shardedProgram{dir: testenv.TempDir(t), steps: 30, period: 10}
		joiner := p
		joiner.dir = testenv.TempDir(t)
		require.NoError(t, os.WriteFile(filepath.Join(joiner.dir, "checkpoint-1-5.zip"), []byte("junk"), 0o600))

		c := newVirtualCluster(t, Config{})
		p.onStep = func(j *Job) {
			if j.IsLeader() && j.Step() == 3 {
				c.start(2, 3, joiner.complete(t))
			}
			compute()
		}
		c.run(2, func(ctx context.Context, j *Job) {
			p.complete(t)(ctx, j)
			assert.Equal(t, 3, j.Size())
		})
	})
}

func TestShardedEvictsStuckJoiningRank(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := testenv.TempDir(t)
		c := newVirtualCluster(t, Config{Group: allreduce.Config{JoinTimeout: 2 * time.Second}})
		finished := make(chan struct{})
		stuck := stateFunc(func() []Tensor {
			<-finished
			return nil
		})

		c.run(2, func(ctx context.Context, j *Job) {
			state := ownElement(j)
			require.NoError(t, j.Resume(ctx, dir, state))
			require.NoError(t, j.Next(ctx, state))
			if j.Rank() == 0 {
				defer close(finished)
				c.start(2, 3, func(ctx context.Context, j *Job) { assert.Error(t, j.Next(ctx, stuck)) })
			}

			for range 100 {
				compute()
				require.NoError(t, j.Next(ctx, state))
			}
		})
	})
}

// A rank fails in the barrier of the job's last call, which one survivor has committed.
func TestShardedFinishesAfterSplitCommit(t *testing.T) {
	dir := testenv.TempDir(t)
	committed := make(chan struct{})
	newCluster(t, Config{Group: allreduce.Config{MinSize: 2}}).run(3, func(ctx context.Context, j *Job) {
		state := ownElement(j)
		require.NoError(t, j.Resume(ctx, dir, state))

		splitCommit(j, committed)
		if err := j.Checkpoint(ctx, state); !errors.Is(err, errCrashed) {
			assert.NoError(t, err)
			assert.Equal(t, 3, j.Size())
		}
	})
}

// The checkpoint that the job has loaded is gone with rank 0, and the program keeps the loaded weights.
func TestShardedDoesNotStartAgainAfterLoading(t *testing.T) {
	dirs := []string{testenv.TempDir(t), testenv.TempDir(t), testenv.TempDir(t)}
	putCheckpoint(t, dirs[0], checkpointID{fence: 1, step: 6}, NewTensor("own", []int64{1, 2, 3}))

	var resumed sync.WaitGroup
	resumed.Add(3)
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		dir := dirs[j.Rank()]
		require.NoError(t, j.Resume(ctx, dir, ownElement(j)))
		resumed.Done()
		resumed.Wait()
		if j.Rank() == 0 {
			_ = crash(j)
			return
		}

		require.ErrorIs(t, j.Next(ctx, ownElement(j)), ErrRanksChanged)
		assert.ErrorContains(t, j.Resume(ctx, dir, ownElement(j)), "no checkpoint to return to")
	})
}

// The program is not asked to divide its tensors among too few ranks. Checkpoint succeeds only if no step is lost.
func TestShardedStopsBelowMinSize(t *testing.T) {
	for _, crashes := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			dir := testenv.TempDir(t)
			c := newVirtualCluster(t, Config{Group: allreduce.Config{MinSize: 2, JoinTimeout: 2 * time.Second}})
			c.run(2, func(ctx context.Context, j *Job) {
				state := ownElement(j)
				require.NoError(t, j.Resume(ctx, dir, state))
				require.NoError(t, j.Next(ctx, state))
				j.EndStep()
				compute()

				switch {
				case j.Rank() == 1 && crashes:
					_ = crash(j)
					return
				case j.Rank() == 1:
					j.Leave()
					assert.ErrorIs(t, j.Next(ctx, state), ErrLeft)
					return
				case crashes:
					j.Stop()
				}

				require.ErrorIs(t, j.Next(ctx, state), ErrStopped)
				if err := j.Checkpoint(ctx, state); crashes {
					assert.ErrorContains(t, err, "lost the parts of rank 1")
				} else {
					assert.NoError(t, err)
					assert.Regexp(t, `-1\.sharded$`, latestCheckpoint(t, dir))
				}
			})
		})
	}
}

// Rank 2 has failed when rank 0 leaves with the store, so rank 1 can neither continue nor save.
func TestShardedIsolatedAfterLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := testenv.TempDir(t)
		newVirtualCluster(t, Config{}).Run(3, func(ctx context.Context, group allreduce.Config) error {
			var j *Job
			onOperation(&group, func() {
				if group.Rank == 1 && j != nil && j.regrouping() && len(j.statuses) == 2 {
					_ = group.Store.Close()
				}
			})
			j, err := Join(ctx, Config{Group: group, NoSignals: true})
			require.NoError(t, err)
			defer j.Close()

			state := ownElement(j)
			require.NoError(t, j.Resume(ctx, dir, state))
			require.NoError(t, j.Next(ctx, state))
			compute()

			switch group.Rank {
			case 0:
				j.Leave()
				assert.Error(t, j.Next(ctx, state)) // it may lose rank 1 before it can leave
			case 1:
				assert.NotErrorIs(t, j.Next(ctx, state), ErrStopped)
				assert.Error(t, j.Checkpoint(ctx, state))
				assert.Error(t, j.Save(ctx, state, func() error { return nil }))
			case 2:
				_ = crash(j)
			}
			return nil
		})
	})
}

func TestShardedRejectsRestorer(t *testing.T) {
	dir := testenv.TempDir(t)
	newCluster(t, Config{}).run(1, func(ctx context.Context, j *Job) {
		require.NoError(t, j.Resume(ctx, dir, ownElement(j)))
		assert.ErrorContains(t, j.Checkpoint(ctx, &lazyState{}), "must not implement Restorer")
	})
	assert.Empty(t, readDir(t, dir))
}

func TestCloseReportsIgnoredChange(t *testing.T) {
	newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
		require.NoError(t, j.Next(ctx, ownElement(j)))
		_ = j.Do(ctx, func(g *allreduce.Group) error {
			if g.Rank() == 1 {
				return errCrashed
			}
			return nil
		})

		if j.Err() == nil {
			assert.ErrorIs(t, j.Close(), ErrRanksChanged)
		}
	})
}

// One rank's weight is wrong, and the planned change would leave only one of the two values.
func TestPlannedChangeComparesStates(t *testing.T) {
	for name, test := range map[string]struct {
		sharded, joins bool
		wrong          int // the rank
	}{
		"leave":                      {},
		"wrong rank leaves":          {wrong: 1},
		"sharded leave":              {sharded: true},
		"sharded join":               {sharded: true, joins: true},
		"sharded join, writer right": {sharded: true, joins: true, wrong: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := testenv.TempDir(t)
				c := newVirtualCluster(t, Config{CheckEvery: 1 << 30})
				stateOf := func(j *Job, weight []int64) Tensors {
					state := Tensors{NewTensor("weight", weight)}
					if test.sharded {
						first, end := partition(6, j.Rank(), j.Size())
						state = append(state, NewTensor("moments", make([]int64, end-first)).Part(first, 6))
					}
					return state
				}

				c.run(2, func(ctx context.Context, j *Job) {
					weight := []int64{0}
					state := stateOf(j, weight)
					require.NoError(t, j.Resume(ctx, dir, state))
					require.NoError(t, j.Next(ctx, state))
					j.EndStep()
					if j.Rank() == test.wrong {
						weight[0]++
					}

					switch {
					case j.Rank() == 0:
					case test.joins:
						c.start(2, 3, func(ctx context.Context, j *Job) {
							assert.ErrorIs(t, j.Resume(ctx, dir, stateOf(j, []int64{0})), ErrDiverged)
						})
					default:
						j.Leave()
					}

					var err error
					for err == nil {
						compute()
						err = j.Next(ctx, state)
					}
					assert.ErrorIs(t, err, ErrDiverged)
					assert.Regexp(t, `tensor "weight" .* 1 of 2 ranks`, err)
				})
				assert.Empty(t, readDir(t, dir))
			})
		})
	}
}
