package gorgonia_test

import (
	"context"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	gg "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gorgonia"
)

const batchSize = 7

// A network fits a function of three variables with one hidden layer and a scalar bias.
type network struct {
	weights gg.Nodes
	machine gg.VM
}

// machines serializes the ranks' use of Gorgonia's graphs and machines, which share global state.
var machines sync.Mutex

// newNetwork returns a network for the samples [first, end). Its initial weights depend on the seed.
func newNetwork(t *testing.T, first, end, seed int) *network {
	machines.Lock()
	defer machines.Unlock()

	g := gg.NewGraph()
	matrix := func(name string, rows, columns, offset int) *gg.Node {
		data := make([]float64, rows*columns)
		for i := range data {
			data[i] = math.Sin(float64((offset + i) * (offset + i)))
		}
		return gg.NodeFromAny(g, tensor.New(tensor.WithShape(rows, columns), tensor.WithBacking(data)), gg.WithName(name))
	}

	// The data of a sample depends only on its index, so shards add up to the whole batch.
	x := matrix("x", end-first, 3, 3*first)
	y := matrix("y", end-first, 2, 100+2*first)

	hidden := matrix("hidden", 3, 4, 200+seed)
	output := matrix("output", 4, 2, 300+seed)
	bias := gg.NodeFromAny(g, float64(seed), gg.WithName("bias"))
	weights := gg.Nodes{hidden, output, bias}

	activations := gg.Must(gg.Tanh(gg.Must(gg.Mul(x, hidden))))
	prediction := gg.Must(gg.Add(gg.Must(gg.Mul(activations, output)), bias))
	residual := gg.Must(gg.Sub(prediction, y))
	cost := gg.Must(gg.Mean(gg.Must(gg.Square(residual))))
	_, err := gg.Grad(cost, weights...)
	require.NoError(t, err)

	n := &network{weights, gg.NewTapeMachine(g, gg.BindDualValues(weights...))}
	t.Cleanup(func() { n.machine.Close() })
	return n
}

func (n *network) train(solver gg.Solver, steps int) error {
	for range steps {
		if err := n.computeGradients(); err != nil {
			return err
		}
		if err := solver.Step(gg.NodesToValueGrads(n.weights)); err != nil {
			return err
		}
	}
	return nil
}

func (n *network) computeGradients() error {
	machines.Lock()
	defer machines.Unlock()

	n.machine.Reset()
	return n.machine.RunAll()
}

// values returns all weights in one slice.
func (n *network) values() []float64 {
	hidden := n.weights[0].Value().Data().([]float64)
	output := n.weights[1].Value().Data().([]float64)
	bias := n.weights[2].Value().Data().(float64)
	return slices.Concat(hidden, output, []float64{bias})
}

// newCluster returns a cluster that reduces in rank order, so that results match a serial loop.
func newCluster(t testing.TB) *allreducetest.Cluster {
	inRankOrder := allreducetest.Configure(func(c *allreduce.Config) { c.ReductionOrder = allreduce.RankOrder })
	return allreducetest.NewCluster(t, inRankOrder, allreducetest.InProcess(), allreducetest.Timeout(time.Minute))
}

// A rankFunc is the program of one rank.
type rankFunc = func(context.Context, allreduce.Config) error

// inJob returns a rank that joins a job and calls f.
func inJob(f func(*ddp.Job)) rankFunc {
	return func(ctx context.Context, group allreduce.Config) error {
		job, err := ddp.Join(ctx, ddp.Config{Group: group, CheckEvery: 1})
		if err != nil {
			return err
		}
		defer job.Close()

		f(job)
		return nil
	}
}

func TestUnequalShardsMatchOneProcess(t *testing.T) {
	sgd := func(gg.Nodes) gg.Solver { return gg.NewVanillaSolver(gg.WithLearnRate(0.1)) }
	adam := func(gg.Nodes) gg.Solver { return gg.NewAdamSolver(gg.WithLearnRate(0.01)) }
	ownAdam := func(w gg.Nodes) gg.Solver { return gorgonia.NewAdam[float64](w, 0.01) }

	tests := map[string]struct{ reference, distributed func(gg.Nodes) gg.Solver }{
		"sgd":  {sgd, sgd},
		"adam": {adam, adam},
		"own":  {adam, ownAdam},
	}
	for name, tt := range tests {
		want := newNetwork(t, 0, batchSize, 0)
		require.NoError(t, want.train(tt.reference(nil), 30))

		newCluster(t).Run(3, inJob(func(job *ddp.Job) {
			first, end := job.Shard(batchSize)
			n := newNetwork(t, first, end, job.Rank())

			solver, err := gorgonia.NewSolver[float64](t.Context(), job, tt.distributed(n.weights), n.weights)
			require.NoError(t, err)
			defer solver.Close()

			solver.Samples = end - first
			require.NoError(t, n.train(solver, 30))
			assert.InDeltaSlice(t, want.values(), n.values(), 1e-9, name)

			assert.ErrorIs(t, solver.Step(nil), allreduce.ErrInvalid)
		}))
	}
}

// Rank 0 starts alone. Rank 1 is rejected for its solver, and rank 2 joins and then stops the job. The
// job compares the weights and Adam's state in every step.
func TestJoiningRanks(t *testing.T) {
	cluster := newCluster(t)
	member := func(afterWarmUp func(*ddp.Job)) rankFunc {
		return inJob(func(job *ddp.Job) {
			n := newNetwork(t, 2*job.Rank(), 2*job.Rank()+2, job.Rank())

			solver, err := gorgonia.NewSolver[float64](t.Context(), job, gorgonia.NewAdam[float64](n.weights, 0.01), n.weights)
			require.NoError(t, err)
			defer solver.Close()

			require.NoError(t, n.train(solver, 5))
			afterWarmUp(job)
			assert.ErrorIs(t, n.train(solver, math.MaxInt), ddp.ErrStopped)
			assert.Greater(t, job.Step(), 10) // the warm-ups of ranks 0 and 2 come one after the other
		})
	}

	rejected := inJob(func(job *ddp.Job) {
		_, err := gorgonia.NewSolver[float64](t.Context(), job, gg.NewRMSPropSolver(), nil)
		assert.ErrorContains(t, err, "private state of *gorgonia.RMSPropSolver")
		assert.ErrorIs(t, job.Next(t.Context(), ddp.Tensors{}), err, "the rank must have left for that reason")
		cluster.Start(2, 3, member((*ddp.Job).Stop))
	})

	cluster.Run(1, member(func(*ddp.Job) { cluster.Start(1, 2, rejected) }))
}

func TestElementTypes(t *testing.T) {
	newCluster(t).Run(2, inJob(func(job *ddp.Job) {
		g := gg.NewGraph()
		rank := float32(job.Rank())
		scalar := gg.NodeFromAny(g, rank, gg.WithName("scalar"))
		vector := gg.NodeFromAny(g, tensor.New(tensor.WithBacking([]float32{1, rank})), gg.WithName("vector"))
		w := gg.Nodes{scalar, vector}

		solver, err := gorgonia.NewSolver[float32](t.Context(), job, gg.NewVanillaSolver(), w)
		require.NoError(t, err)
		defer solver.Close()

		// Both nodes now have the values of rank 0.
		assert.Equal(t, float32(0), scalar.Value().Data())
		assert.Equal(t, []float32{1, 0}, vector.Value().Data())

		_, err = gorgonia.NewSolver[float64](t.Context(), job, gg.NewVanillaSolver(), w[1:])
		assert.ErrorContains(t, err, `node "vector" has a *tensor.Dense of float32`)
	}))
}

func TestSecondSolverIsRejected(t *testing.T) {
	newCluster(t).Run(2, inJob(func(job *ddp.Job) {
		a, b := newNetwork(t, 0, 2, job.Rank()), newNetwork(t, 0, 2, 10+job.Rank())
		solver, err := gorgonia.NewSolver[float64](t.Context(), job, gg.NewVanillaSolver(), a.weights)
		require.NoError(t, err)
		defer solver.Close()

		_, err = gorgonia.NewSolver[float64](t.Context(), job, gg.NewMomentum(), b.weights)
		assert.ErrorIs(t, err, allreduce.ErrNotSupported)
		assert.ErrorContains(t, err, "the solver *gorgonia.Momentum to a job that already has a solver")
		assert.NoError(t, a.train(solver, 2))
	}))
}

// A serialMachine holds the lock that ranks in one process need.
type serialMachine struct{ gg.VM }

func (m serialMachine) RunAll() error {
	machines.Lock()
	defer machines.Unlock()
	return m.VM.RunAll()
}

func (m serialMachine) Reset() {
	machines.Lock()
	defer machines.Unlock()
	m.VM.Reset()
}

// The reference is gradient descent on whole batches, without Gorgonia. On 5 ranks, the last batch of an
// epoch leaves one of them without samples, and on 9 ranks the first batch does too. A graph that was built for more
// ranks than the job has takes each shard in several pieces.
func TestExampleVisitsEverySampleOnce(t *testing.T) {
	const epochs = 2
	sampler, err := ddp.NewSampler(exampleSamples, exampleBatchSize, exampleSeed)
	require.NoError(t, err)

	want := make([]float64, 2)
	for step := range epochs * sampler.StepsPerEpoch() {
		batch := sampler.Batch(step)
		slope, intercept := want[0], want[1]
		for _, i := range batch {
			x, y := sample(i)
			change := exampleLearningRate * 2 * (slope*x + intercept - y) / float64(len(batch))
			want[0] -= change * x
			want[1] -= change
		}
	}

	for _, test := range []struct{ ranks, builtFor int }{{1, 1}, {3, 3}, {5, 5}, {9, 9}, {1, 3}, {3, 4}} {
		dir := t.TempDir()
		newCluster(t).Run(test.ranks, inJob(func(job *ddp.Job) {
			machines.Lock()
			m, err := newLine(test.builtFor)
			machines.Unlock()
			require.NoError(t, err)
			defer m.machine.Close()

			m.machine = serialMachine{m.machine}
			require.NoError(t, train(t.Context(), job, dir, m, epochs))
			assert.InDeltaSlice(t, want, m.weights[0].Value().Data(), 1e-12, "%+v", test)
		}))
	}
}

func TestMismatchedSolvers(t *testing.T) {
	newCluster(t).Run(2, inJob(func(job *ddp.Job) {
		var inner gg.Solver = gg.NewMomentum()
		if job.Rank() == 1 {
			inner = gg.NewVanillaSolver()
		}

		_, err := gorgonia.NewSolver[float64](t.Context(), job, inner, newNetwork(t, 0, 2, 0).weights)
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
		assert.ErrorContains(t, err, "VanillaSolver")
	}))
}
