package ddp_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A spareWatcher is the store and the log of a spare. It finds out when the members can count on the spare.
type spareWatcher struct {
	rendezvous.Store
	announced atomic.Bool
	standsBy  func()
}

// watchSpare makes the spare with configuration c call standsBy once.
func watchSpare(c *allreduce.Config, standsBy func()) {
	w := &spareWatcher{Store: c.Store, standsBy: sync.OnceFunc(standsBy)}
	c.Store = w
	c.Logger = slog.New(slog.NewTextHandler(w, nil))
}

func (w *spareWatcher) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("waiting as a spare")) {
		w.announced.Store(true)
	}
	return len(line), nil
}

// Txn relies on the spare to log that it is ready before it tells the members.
func (w *spareWatcher) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	announced := w.announced.Load()
	ok, err := w.Store.Txn(ctx, conds, ops...)
	if ok && announced {
		w.standsBy()
	}
	return ok, err
}

// A spareRun trains, evaluates and saves on 3 ranks with 2 spares.
type spareRun struct {
	t     *testing.T
	saved atomic.Pointer[[]float64]
}

const (
	spareRunRanks  = 3
	spareRunSpares = 2
	spareRunSteps  = 3
)

func runWithSpares(t *testing.T, options ...allreducetest.Option) *spareRun {
	r := &spareRun{t: t}
	var standing sync.WaitGroup
	standing.Add(spareRunSpares)

	options = append(options, allreducetest.InProcess(), allreducetest.Timeout(testenv.HangTimeout))
	allreducetest.NewCluster(t, options...).Run(spareRunRanks+spareRunSpares, func(ctx context.Context, group allreduce.Config) error {
		group.Spares = spareRunSpares
		if group.Rank >= spareRunRanks {
			watchSpare(&group, standing.Done)
		}
		job, err := ddp.Join(ctx, ddp.Config{Group: group, NoSignals: true, CheckEvery: 1})
		if err != nil {
			return err
		}
		defer job.Close()

		if !job.Joining() {
			standing.Wait()
		}
		err = r.train(ctx, job)
		if errors.Is(err, ddp.ErrFinished) && job.Joining() {
			err = nil
		}
		return errors.Join(err, job.Close())
	})
	return r
}

func (r *spareRun) train(ctx context.Context, job *ddp.Job) error {
	weights := make([]float64, 2)
	state := ddp.Tensors{ddp.NewTensor("weights", weights)}
	sampler, err := ddp.NewSampler(samples, batchSize, seed)
	require.NoError(r.t, err)
	reducer, err := ddp.NewReducer[float64](ctx, job, []int{len(weights)})
	if err != nil {
		return err
	}
	defer reducer.Close()

	for job.Step() < spareRunSteps {
		fence := adapter.Of(job).Fence()
		if err := job.Next(ctx, state); err != nil {
			return err
		}

		// After a failure in Next, other ranks may have begun the step already.
		if undisturbed := adapter.Of(job).Fence() == fence; undisturbed {
			assert.Equal(r.t, spareRunRanks, job.Size(), "at the start of step %d", job.Step())
		}

		n, err := reducer.Run(ctx, func() error {
			shard := sampler.Shard(job)
			reducer.Begin(ctx, len(shard))
			reducer.Ready(0, gradient(weights, shard))
			return nil
		})
		if err != nil {
			return err
		}
		assert.Equal(r.t, batchSize, n)
		for i, mean := range reducer.Mean(0) {
			weights[i] -= learningRate * mean
		}
	}

	count := []float64{0}
	err = job.Evaluate(ctx, samples, count, func(first, end int) error {
		count[0] += float64(end - first)
		return nil
	})
	if err != nil {
		return err
	}
	assert.EqualValues(r.t, samples, count[0])

	return job.Save(ctx, state, func() error {
		r.saved.Store(&weights)
		return nil
	})
}

// Ranks crash at each of their operations in turn, from the first Next to Close. The next step must start at
// full size, and the checkpoint must hold the weights of an undisturbed run.
func TestSparesThroughEveryCrash(t *testing.T) {
	testenv.Long(t)
	want := *runWithSpares(t).saved.Load()
	check := func(name string, faults ...allreducetest.Option) {
		t.Run(name, func(t *testing.T) {
			saved := runWithSpares(t, faults...).saved.Load()
			require.NotNil(t, saved)
			assert.InDeltaSlice(t, want, *saved, 1e-12)
		})
	}

	// Join has 1 operation, the copy of the state 6, each step 5, Evaluate 4, Save 3 and Close 1.
	const operations = 1 + 6 + spareRunSteps*5 + 4 + 3 + 1
	for operation := 2; operation <= operations; operation++ {
		victim := operation % 2
		check(fmt.Sprintf("rank %d at %d", victim, operation), allreducetest.FailRank(victim, operation))
	}

	// The first crash is in a reduction. The second covers the recovery, the subgroup and the transfer.
	const first, recovery = 10, 18
	for later := 1; later <= recovery; later++ {
		check(fmt.Sprint("member ", later, " later"), allreducetest.FailRank(2, first), allreducetest.FailRank(0, first+later))
		check(fmt.Sprint("spare at ", later), allreducetest.FailRank(2, first), allreducetest.FailRank(spareRunRanks, later))
	}
}

// All ranks resume from the final checkpoint, so none calls Next.
func TestSpareOfJobWithoutSteps(t *testing.T) {
	allreducetest.NewCluster(t, allreducetest.InProcess()).Run(4, func(ctx context.Context, group allreduce.Config) error {
		group.Spares = 2
		job, err := ddp.Join(ctx, ddp.Config{Group: group, NoSignals: true})
		require.NoError(t, err)

		if group.Rank == 3 {
			_, err = job.Mean(ctx, 1, 1)
		} else {
			err = job.Save(ctx, ddp.Tensors{}, func() error { return nil })
		}

		if group.Rank < 2 {
			assert.NoError(t, err)
		} else {
			assert.ErrorIs(t, err, allreduce.ErrFinished)
		}
		return job.Close()
	})
}
