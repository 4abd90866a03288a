package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	elasticRanks  = 4
	trainingSteps = 30
	never         = -1 // as a crashStep
)

// An elasticRank is one process of a training job that recovers from failures.
type elasticRank struct {
	server     *rdzv.Memory
	launchRank int
	crashStep  int  // the step at which the process crashes, or never
	grow       bool // admit restarted ranks, and continue until the group is complete

	g        *allreduce.Group
	step     int // the next to run
	lastSize int // of the group in the latest step
}

// train joins the job and runs trainingSteps steps. It returns the size of the group in the last step,
// or 0 if the process has crashed.
func (r *elasticRank) train(ctx context.Context) (lastSize int, err error) {
	store := r.server.Client()
	defer store.Close()
	r.g, err = allreduce.Join(ctx, allreduce.Config{Rank: r.launchRank, WorldSize: elasticRanks, Store: store, Logger: discard})
	if err != nil {
		return 0, err
	}
	defer func() {
		if r.step != r.crashStep {
			err = errors.Join(err, r.g.Close())
		}
	}()

	for !r.finished() {
		if r.step == r.crashStep {
			store.Crash()
			_ = r.g.Close() // may report its own loss, if a peer relays it
			return 0, nil
		}

		next, err := r.runStep(ctx)
		var failure *allreduce.RankError
		if errors.As(err, &failure) {
			next, err = r.g.Shrink(ctx)
		}
		if err != nil {
			return 0, fmt.Errorf("step %d: %w", r.step, err)
		}

		if next != r.g {
			r.g.Close()
			r.g = next
		}
	}
	return r.lastSize, nil
}

func (r *elasticRank) finished() bool {
	awaitsRanks := r.grow && r.lastSize < elasticRanks
	return r.step >= trainingSteps && !awaitsRanks
}

// runStep runs one step and returns the group for the next.
func (r *elasticRank) runStep(ctx context.Context) (*allreduce.Group, error) {
	count := []int64{1}
	if err := allreduce.AllReduce(ctx, r.g, count, reduce.Sum); err != nil {
		return nil, err
	}

	// A rank that has just joined, or that has failed a step that others completed, catches up here.
	step := []int64{int64(r.step)}
	if err := allreduce.AllReduce(ctx, r.g, step, reduce.Max); err != nil {
		return nil, err
	}

	r.lastSize = int(count[0])
	if r.lastSize != r.g.Size() {
		return nil, fmt.Errorf("the sum is %d in a group of %d", r.lastSize, r.g.Size())
	}
	r.step = int(step[0]) + 1

	if r.grow {
		return r.g.Grow(ctx)
	}
	return r.g, nil
}

// TestShrink checks that the survivors continue after a rank crashes at a random step.
func TestShrink(t *testing.T) {
	rnd := testenv.Rand(t)
	for range iterations(2, 25) {
		leak.Check(t)
		ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(30*time.Second))
		server := rdzv.NewMemory()
		victim := rnd.IntN(elasticRanks)
		crashStep := rnd.IntN(trainingSteps)

		errs := concurrently(elasticRanks, func(rank int) error {
			r := elasticRank{server: server, launchRank: rank, crashStep: never}
			wantSize := elasticRanks - 1
			if rank == victim {
				r.crashStep = crashStep
				wantSize = 0
			}

			size, err := r.train(ctx)
			assert.Equal(t, wantSize, size, "final size on rank %d (victim %d)", rank, victim)
			return err
		})
		cancel()
		requireNoErrors(t, errs)
	}
}

// TestGrow checks that a restarted rank rejoins the group.
func TestGrow(t *testing.T) {
	rnd := testenv.Rand(t)
	for range iterations(1, 5) {
		leak.Check(t)
		ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(30*time.Second))
		server := rdzv.NewMemory()
		victim := rnd.IntN(elasticRanks)
		crashStep := rnd.IntN(trainingSteps)

		errs := concurrently(elasticRanks, func(rank int) error {
			if rank == victim {
				doomed := elasticRank{server: server, launchRank: rank, crashStep: crashStep, grow: true}
				_, err := doomed.train(ctx)
				assert.NoError(t, err, "rank %d before its crash", rank)
			}

			r := elasticRank{server: server, launchRank: rank, crashStep: never, grow: true}
			size, err := r.train(ctx)
			assert.Equal(t, elasticRanks, size, "final size on rank %d (victim %d)", rank, victim)
			return err
		})
		cancel()
		requireNoErrors(t, errs)
	}
}

// An absentDriver calls onOpen and reports that the hardware is missing.
type absentDriver struct{ onOpen func(context.Context) }

func (*absentDriver) Name() string { return "absent" }

func (d *absentDriver) Open(ctx context.Context, _ transport.Identity) (transport.Transport, error) {
	d.onOpen(ctx)
	return nil, transport.ErrNotSupported
}

// TestShrinkCanceledWhileConnecting cancels Shrink as it opens the transports. It must return the context's
// error and cause, not the error of the transport that is missing anyway.
func TestShrinkCanceledWhileConnecting(t *testing.T) {
	absent := &absentDriver{onOpen: func(context.Context) {}}
	cause := errors.New("preempted")

	errs := runGroup(t, 1, using(absent, tcpDriver()), func(ctx context.Context, g *allreduce.Group) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		absent.onOpen = func(derived context.Context) {
			cancel(cause)
			<-derived.Done() // the join timeout passes a cancellation on asynchronously
		}
		_, err := g.Shrink(ctx)
		return err
	})

	assert.ErrorIs(t, errs[0], context.Canceled)
	assert.ErrorIs(t, errs[0], cause)
	assert.NotErrorIs(t, errs[0], transport.ErrNotSupported)
}
