package gomlx_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

const stepsPerEpoch = 3

// inMemory returns a dataset with stepsPerEpoch batches, and a name of its own.
func inMemory(backend compute.Backend, first int) *dataset.InMemoryDataset {
	const batch = 4
	source := samples{batch: batch, first: first, end: first + stepsPerEpoch*batch}
	d := must(dataset.InMemory(backend, source, true)).BatchSize(batch, false)
	d.SetName(fmt.Sprint("from ", first))
	return d
}

// outliveSource returns the result of a rank that joins at the given step, with the samples from first on. The only
// other rank fails as soon as it has passed on the state.
func outliveSource(t *testing.T, step, first int) (p *program, err error) {
	cluster := newCluster(t, allreducetest.Configure(func(c *allreduce.Config) { c.MinSize = 2 }))
	sourceCtx, failSource := context.WithCancel(t.Context())
	defer failSource()

	joiner := onBackend(ddp.Config{}, func(b *gomlx.Backend) {
		p = must(resumeProgram(b, options{}))
		failSource()
		p.OnStep("stop", 1, func(*train.Loop, []*tensors.Tensor) error { return errPatience })
		data := inMemory(b, first)
		data.SetName("from 0") // as on the other ranks
		_, err = p.RunEpochs(p.shuffle(data), forever)
	})

	cluster.Run(2, func(_ context.Context, group allreduce.Config) error {
		b := must(gomlx.Join(sourceCtx, plainBackend(), ddp.Config{Group: group}))
		defer b.Close()

		p := must(resumeProgram(b, options{}))
		p.afterStep(func() {
			if group.Rank == 1 && b.Job().Step() == step {
				b.Job().Abort(errCrash)
				cluster.Start(1, 2, joiner)
			}
		})
		_, err := p.RunEpochs(p.shuffle(inMemory(b, 0)), forever)
		assert.Error(t, err)
		return nil
	})
	return p, err
}

func TestOrderOutlivesItsSource(t *testing.T) {
	skipOnXLA(t)
	want := newProgram(plainBackend(), options{})
	must(want.RunEpochs(want.shuffle(inMemory(want.Trainer.Backend(), 0)), 2))

	for step := stepsPerEpoch; step < 2*stepsPerEpoch; step++ {
		t.Run(fmt.Sprint(step), func(t *testing.T) {
			p, err := outliveSource(t, step, 0)
			require.ErrorIs(t, err, errPatience)
			assert.InDeltaSlice(t, want.metrics[step], p.metrics[step], tolerance)

			_, err = outliveSource(t, step, 1)
			assert.ErrorContains(t, err, "has other data now")
		})
	}
}

// The first rank crashes at each operation of Resume and the first step.
func TestCrashAtTheStart(t *testing.T) {
	skipOnXLA(t)
	for operation := 1; operation <= 24; operation++ {
		newCluster(t, allreducetest.FailRank(0, operation)).Run(2, func(ctx context.Context, group allreduce.Config) error {
			b, err := gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group})
			if err != nil {
				return err
			}
			defer b.Close()

			p, err := resumeProgram(b, options{optimizer: sgd})
			if err == nil {
				_, err = p.RunEpochs(p.shuffle(inMemory(b, 0)), 2)
			}
			return err
		})
	}
}

// Both ranks are replaced in runs 1 to 3, so none of those that read a dataset in run 0 is left in run 4.
func TestDatasetThatNoRankHasRead(t *testing.T) {
	skipOnXLA(t)
	run := func(backend compute.Backend, arm func(*train.Loop)) (p *program, err error) {
		var run int
		p = must(resumeProgram(backend, options{}, &run))
		arm(p.Loop)

		usual, rare := inMemory(backend, 0), inMemory(backend, 100)
		for ; run < 6 && err == nil; run++ {
			data := usual
			if run%4 == 0 {
				data = rare
			}
			_, err = p.RunEpochs(p.shuffle(data), 1)
		}
		return p, err
	}

	want := must(run(plainBackend(), func(*train.Loop) {}))
	errs := withReplacements(t, 2, []crash{{rank: 0, step: 4}, {rank: 1, step: 8}}, func(b *gomlx.Backend, arm func(*train.Loop)) error {
		p, err := run(b, arm)
		if err == nil {
			assertSame(t, want, p, tolerance)
		}
		return err
	})
	assert.NoError(t, errors.Join(errs...))
}

func TestJoiningRankRereadsOneEpoch(t *testing.T) {
	skipOnXLA(t)
	const batches, crashAt, steps = 4, 22, 23 // the crash is in epoch 5, after two of its batches

	errs := withReplacements(t, 2, []crash{{rank: 1, step: crashAt}}, func(b *gomlx.Backend, arm func(*train.Loop)) error {
		p := must(resumeProgram(b, options{}))
		arm(p.Loop)

		var epochs []int // of the batches that this rank has read
		_, err := p.RunToGlobalStep(b.Shard(p.Loop, func(epoch int) train.Dataset {
			return samples{batch: 2, end: 2 * batches, load: func(indices []int) (train.Batch, error) {
				epochs = append(epochs, epoch)
				return load(indices)
			}}
		}), steps)

		if b.Job().JoinedAt() > 0 {
			assert.Equal(t, []int{5, 5, 5}, epochs)
		}
		return err
	})
	assert.NoError(t, errors.Join(errs...))
}
