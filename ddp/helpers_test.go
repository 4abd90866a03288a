package ddp

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
)

// A cluster runs the ranks of a job as goroutines.
type cluster struct {
	*allreducetest.Cluster
	t   testing.TB
	cfg Config
}

func newCluster(t testing.TB, cfg Config) *cluster {
	ranks := allreducetest.NewCluster(t, allreducetest.InProcess(), allreducetest.Timeout(time.Minute))
	return &cluster{ranks, t, cfg}
}

// start runs f as one rank.
func (c *cluster) start(rank, size int, f func(context.Context, *Job)) {
	c.Start(rank, size, func(ctx context.Context, group allreduce.Config) error {
		group.ReductionOrder = allreduce.RankOrder // so that results match a serial loop
		group.MinSize = c.cfg.Group.MinSize
		group.OpTimeout = c.cfg.Group.OpTimeout
		cfg := c.cfg
		cfg.Group = group

		j, err := Join(ctx, cfg)
		if err != nil {
			return err
		}
		defer func() { assert.NoError(c.t, j.Close()) }()

		f(ctx, j)
		return nil
	})
}

// run runs f on size ranks and waits for all ranks of c.
func (c *cluster) run(size int, f func(context.Context, *Job)) {
	for rank := range size {
		c.start(rank, size, f)
	}
	c.Wait()
}

// crash removes a rank without notice.
func crash(j *Job) error {
	err := errors.New("injected failure")
	j.group.Abort(err)
	return j.fail(err)
}

// A model adds the mean of the ranks' values to its weights in each step.
type model struct {
	job      *Job
	reducer  *Reducer[float32]
	state    Tensors
	weights  []float32
	gradient []float32
	samples  int // total of all steps
}

func newModel(t testing.TB, j *Job) *model {
	m := &model{
		job:      j,
		reducer:  newReducer[float32](t, j, 1, 1),
		weights:  make([]float32, 2),
		gradient: make([]float32, 1),
	}
	m.state = Tensors{NewTensor("a", m.weights[:1]), NewTensor("b", m.weights[1:])}
	return m
}

func newReducer[T Float](t testing.TB, j *Job, sizes ...int) *Reducer[T] {
	r, err := NewReducer[T](t.Context(), j, sizes)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, r.Close()) })
	return r
}

const batchSize = 12

// step runs one step in which this rank's gradient of both weights is value.
func (m *model) step(ctx context.Context, value float32) error {
	if err := m.job.Next(ctx, &m.state); err != nil {
		return err
	}

	first, end := m.job.Shard(batchSize)
	m.reducer.Begin(ctx, end-first)
	m.gradient[0] = value
	m.reducer.Ready(0, m.gradient)
	m.reducer.Ready(1, m.gradient)
	samples, err := m.reducer.Wait()
	if err != nil {
		return err
	}

	m.samples += samples
	for i := range m.weights {
		m.weights[i] += m.reducer.Mean(i)[0]
	}
	return nil
}

// train adds 1 to the weights until the job reaches the given step.
func (m *model) train(ctx context.Context, steps int) (err error) {
	for err == nil && m.job.Step() < steps {
		err = m.step(ctx, 1)
	}
	return err
}
