package ddp

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A cluster runs the ranks of a job as goroutines.
type cluster struct {
	*allreducetest.Cluster
	t   testing.TB
	cfg Config
}

func newCluster(t testing.TB, cfg Config, options ...allreducetest.Option) *cluster {
	defaults := []allreducetest.Option{allreducetest.InProcess(), allreducetest.Timeout(testenv.TimeLimit(time.Minute))}
	options = append(defaults, options...)
	return &cluster{allreducetest.NewCluster(t, options...), t, cfg}
}

// newVirtualCluster is newCluster for a synctest bubble, which cannot receive signals.
func newVirtualCluster(t testing.TB, cfg Config, options ...allreducetest.Option) *cluster {
	cfg.NoSignals = true

	// A stall that only the default JoinTimeout would end counts as a hang.
	options = append(options, allreducetest.Timeout(time.Minute))
	return newCluster(t, cfg, options...)
}

// compute lets the time of a step pass. Without it, a training loop would keep virtual time from advancing.
func compute() { <-time.After(10 * time.Millisecond) }

// start runs f as one rank.
func (c *cluster) start(rank, size int, f func(context.Context, *Job)) {
	c.Start(rank, size, func(ctx context.Context, group allreduce.Config) error {
		group.ReductionOrder = allreduce.RankOrder // so that results match a serial loop
		group.MinSize = c.cfg.Group.MinSize
		group.OpTimeout = c.cfg.Group.OpTimeout
		group.JoinTimeout = c.cfg.Group.JoinTimeout
		cfg := c.cfg
		cfg.Group = group

		j, err := Join(ctx, cfg)
		if err != nil {
			return err
		}
		defer func() {
			failedWhileWriting := j.err != nil && j.background != nil
			switch err := j.Close(); {
			case err == nil:
			case j.mustResume:
				assert.ErrorIs(c.t, err, ErrRanksChanged)
			case failedWhileWriting: // the survivors may have deleted its unfinished files
				assert.ErrorIs(c.t, err, fs.ErrNotExist)
			default:
				assert.NoError(c.t, err)
			}
		}()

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

// runWithJoiner starts size ranks, which train until one more has joined. All then call f at the same step.
func (c *cluster) runWithJoiner(size int, f func(context.Context, *model)) {
	rank := func(ctx context.Context, j *Job) {
		m := newModel(c.t, j)
		for adapter.Of(j).Admissions() == 0 {
			require.NoError(c.t, m.step(ctx, 1))
		}
		f(ctx, m)
	}

	c.run(size, func(ctx context.Context, j *Job) {
		if j.Rank() == 0 {
			c.start(size, size+1, rank)
		}
		rank(ctx, j)
	})
}

// A logBuffer collects the logs of all ranks.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

// option returns the option that sends a cluster's logs to l.
func (l *logBuffer) option() allreducetest.Option { return logTo(l) }

func logTo(w io.Writer) allreducetest.Option {
	return allreducetest.Configure(func(c *allreduce.Config) { c.Logger = slog.New(slog.NewTextHandler(w, nil)) })
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// splitCommit makes rank 2 of 3 fail in the next barrier, which rank 0 passes and rank 1 does not.
func splitCommit(j *Job, committed chan struct{}) {
	rank := j.Rank()
	j.barrier = func(g *allreduce.Group, ctx context.Context) error {
		j.barrier = (*allreduce.Group).Barrier
		err := g.Barrier(ctx)
		if rank == 0 {
			close(committed)
			return err
		}

		<-committed
		if rank == 2 {
			return crash(j)
		}
		return &allreduce.RankError{Rank: 2, Err: allreduce.ErrPeerLost}
	}
}

var errCrashed = errors.New("injected failure")

// crash removes a rank without notice.
func crash(j *Job) error {
	j.group.Abort(errCrashed)
	return j.fail(errCrashed)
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

	samples, err := m.reduce(ctx, value)
	for errors.Is(err, ErrRepeat) {
		samples, err = m.reduce(ctx, value)
	}
	if err != nil {
		return err
	}

	m.samples += samples
	m.update()
	return nil
}

func (m *model) reduce(ctx context.Context, value float32) (samples int, err error) {
	first, end := m.job.Shard(batchSize)
	m.reducer.Begin(ctx, end-first)
	m.gradient[0] = value
	m.reducer.Ready(0, m.gradient)
	m.reducer.Ready(1, m.gradient)
	return m.reducer.Wait()
}

func (m *model) update() {
	for i := range m.weights {
		m.weights[i] += m.reducer.Mean(i)[0]
	}
}

// train adds 1 to the weights until the job reaches the given step.
func (m *model) train(ctx context.Context, steps int) (err error) {
	for err == nil && m.job.Step() < steps {
		err = m.step(ctx, 1)
	}
	return err
}
