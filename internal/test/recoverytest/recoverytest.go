// Package recoverytest checks that a training program of package ddp ends with the same weights however it is
// interrupted.
package recoverytest

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

// A Program trains weights on one rank, with its checkpoints in dir. It must return [ddp.ErrStopped] after a
// stop, and take at least 30 steps.
type Program func(ctx context.Context, job *ddp.Job, dir string, weights []float64) error

// interruptAt is the operation of rank 0 at which a launch is interrupted. It comes after about 7 steps.
const interruptAt = 50

// Run compares the result of p on one rank with those after a replacement, after the loss of all ranks, and after
// a stop. p starts from size weights that are zero.
func Run(t *testing.T, size int, p Program) {
	want := make([]float64, size)
	newCluster(t).Run(1, func(ctx context.Context, group allreduce.Config) error {
		return runRank(ctx, group, func(job *ddp.Job) error { return p(ctx, job, testenv.TempDir(t), want) })
	})

	for name, test := range map[string]func(*trial){
		"replaced rank": (*trial).replace,
		"all ranks killed": func(tr *trial) {
			tr.stop(2) // p need not write a checkpoint otherwise
			tr.kill(3)
			tr.finish(3)
		},
		"stop and second launch": func(tr *trial) {
			tr.stop(3)
			tr.finish(2)
			tr.finish(4) // after the last step
		},
	} {
		t.Run(name, func(t *testing.T) {
			test(&trial{t: t, program: p, dir: testenv.TempDir(t), want: want, initial: make([]float64, size)})
		})
	}
}

func newCluster(t *testing.T, options ...allreducetest.Option) *allreducetest.Cluster {
	options = append(options, allreducetest.InProcess(), allreducetest.Timeout(testenv.HangTimeout))
	return allreducetest.NewCluster(t, options...)
}

func runRank(ctx context.Context, group allreduce.Config, f func(*ddp.Job) error) error {
	job, err := ddp.Join(ctx, ddp.Config{Group: group, NoSignals: true})
	if err != nil {
		return err
	}
	defer job.Close()
	return f(job)
}

// A trial is a series of launches with one directory.
type trial struct {
	t       *testing.T
	program Program
	dir     string
	want    []float64
	initial []float64
}

// invalidWeights returns initial weights with which a rank that fails to load the state gets a wrong result.
func (tr *trial) invalidWeights() []float64 {
	return slices.Repeat([]float64{math.NaN()}, len(tr.want))
}

// complete runs one rank to the end, and checks its result.
func (tr *trial) complete(ctx context.Context, group allreduce.Config, weights []float64) error {
	return runRank(ctx, group, func(job *ddp.Job) error {
		if err := tr.program(ctx, job, tr.dir, weights); err != nil {
			return err
		}
		assert.InDeltaSlice(tr.t, tr.want, weights, 1e-12)
		return nil
	})
}

func (tr *trial) finish(ranks int) {
	newCluster(tr.t).Run(ranks, func(ctx context.Context, group allreduce.Config) error {
		return tr.complete(ctx, group, tr.invalidWeights())
	})
}

func (tr *trial) replace() {
	const ranks = 3
	cluster := newCluster(tr.t, allreducetest.FailRank(0, interruptAt),
		allreducetest.Configure(func(c *allreduce.Config) { c.MinSize = ranks }))
	startReplacement := sync.OnceFunc(func() {
		cluster.Start(0, ranks, func(ctx context.Context, group allreduce.Config) error {
			return tr.complete(ctx, group, tr.invalidWeights())
		})
	})

	cluster.Run(ranks, func(ctx context.Context, group allreduce.Config) error {
		group.Observer = observe.Multi(group.Observer, observer(func(e observe.Event) {
			if e.Kind == observe.GroupAborted {
				startReplacement()
			}
		}))
		return tr.complete(ctx, group, slices.Clone(tr.initial))
	})
}

func (tr *trial) stop(ranks int) {
	tr.interrupt(context.Background(), ranks, (*ddp.Job).Stop, ddp.ErrStopped)
}

// kill cancels the context of all ranks at once, after which none of them can write.
func (tr *trial) kill(ranks int) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	tr.interrupt(ctx, ranks, func(*ddp.Job) { cancel() }, context.Canceled)
}

// interrupt runs a launch in which rank 0 calls action at interruptAt, and all ranks end with want.
func (tr *trial) interrupt(ctx context.Context, ranks int, action func(*ddp.Job), want error) {
	newCluster(tr.t).Run(ranks, func(_ context.Context, group allreduce.Config) error {
		var job atomic.Pointer[ddp.Job]
		var operations atomic.Int64
		group.Observer = observe.Multi(group.Observer, observer(func(e observe.Event) {
			if e.Group.Rank == 0 && e.Kind == observe.OperationStarted && operations.Add(1) == interruptAt {
				action(job.Load())
			}
		}))

		return runRank(ctx, group, func(j *ddp.Job) error {
			job.Store(j)
			assert.ErrorIs(tr.t, tr.program(ctx, j, tr.dir, slices.Clone(tr.initial)), want)
			return nil
		})
	})
}

type observer func(observe.Event)

func (o observer) Observe(_ context.Context, e observe.Event) { o(e) }
func (o observer) WantsSpans() bool                           { return false }
