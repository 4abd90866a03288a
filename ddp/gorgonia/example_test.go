package gorgonia_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	gg "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gorgonia"
)

// This program fits a line. Each epoch visits every sample once, on any number of ranks.
func Example() {
	dir, err := os.MkdirTemp("", "checkpoints") // a real program keeps its directory
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)

	if err := run(context.Background(), dir); err != nil { // a real program passes the error to ddp.Exit
		fmt.Println(err)
	}
	// Output: y = 3.00x + 1.00
}

func run(ctx context.Context, dir string) (err error) {
	job, err := ddp.Join(ctx, ddp.Config{})
	if err != nil {
		return err
	}

	m, err := newLine(job.Size())
	if err != nil {
		return errors.Join(err, job.Close())
	}
	defer func() { err = errors.Join(err, m.machine.Close()) }()

	const epochs = 10
	err = train(ctx, job, dir, m, epochs)
	if err := errors.Join(err, job.Close()); err != nil {
		return err
	}

	if job.IsLeader() {
		w := m.weights[0].Value().Data().([]float64)
		fmt.Printf("y = %.2fx + %.2f\n", w[0], w[1])
	}
	return nil
}

const (
	exampleSamples      = 100
	exampleBatchSize    = 8 // of all ranks together
	exampleSeed         = 1
	exampleLearningRate = 0.3
)

// train runs one rank.
func train(ctx context.Context, job *ddp.Job, dir string, m *line, epochs int) (err error) {
	sampler, err := ddp.NewSampler(exampleSamples, exampleBatchSize, exampleSeed)
	if err != nil {
		return err
	}
	sgd := gg.NewVanillaSolver(gg.WithLearnRate(exampleLearningRate))
	solver, err := gorgonia.ResumeSolver[float64](ctx, job, dir, sampler, sgd, m.weights)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, solver.Close()) }()

	for job.Step() < epochs*sampler.StepsPerEpoch() {
		if job.Step()%sampler.StepsPerEpoch() == 0 {
			if err := solver.Checkpoint(); err != nil {
				return err
			}
		}

		shard := sampler.Shard(job)
		if err := m.computeGradients(shard); err != nil {
			return err
		}

		solver.Samples = len(shard)
		switch err := solver.Step(gg.NodesToValueGrads(m.weights)); {
		case errors.Is(err, ddp.ErrRepeat): // a rank has failed, and job.Step() has not advanced
		case errors.Is(err, ddp.ErrStopped):
			return cmp.Or(solver.Checkpoint(), err)
		case err != nil:
			return err
		}
	}
	return solver.Checkpoint()
}

// A line is a linear model.
type line struct {
	rows       int // the number of samples in one run of the machine
	x, y, mask *gg.Node
	weights    gg.Nodes
	machine    gg.VM
}

// newLine returns a model whose graph has room for the shard of one of the given number of ranks.
func newLine(ranks int) (*line, error) {
	rows := (exampleBatchSize + ranks - 1) / ranks // rounded up

	g := gg.NewGraph()
	w := gg.NewVector(g, gg.Float64, gg.WithName("w"), gg.WithShape(2), gg.WithInit(gg.Zeroes()))
	m := &line{
		rows:    rows,
		x:       gg.NewMatrix(g, gg.Float64, gg.WithName("x"), gg.WithShape(rows, 2)),
		y:       gg.NewVector(g, gg.Float64, gg.WithName("y"), gg.WithShape(rows)),
		mask:    gg.NewVector(g, gg.Float64, gg.WithName("mask"), gg.WithShape(rows)),
		weights: gg.Nodes{w},
	}

	residuals := gg.Must(gg.Sub(gg.Must(gg.Mul(m.x, w)), m.y))
	losses := gg.Must(gg.Square(residuals))
	cost := gg.Must(gg.Sum(gg.Must(gg.HadamardProd(losses, m.mask)))) // instead of gg.Mean(losses)
	if _, err := gg.Grad(cost, w); err != nil {
		return nil, err
	}

	m.machine = gg.NewTapeMachine(g, gg.BindDualValues(w))
	return m, nil
}

// computeGradients computes the gradients of the mean loss of shard. After the failure of another rank, the shard may
// have more samples than the graph has rows. The machine then runs several times, and adds up the gradients.
func (m *line) computeGradients(shard []int) error {
	pieces := slices.Collect(slices.Chunk(shard, m.rows))
	if len(pieces) == 0 {
		pieces = [][]int{nil} // the gradients do not exist until the machine has run
	}

	for _, piece := range pieces {
		m.machine.Reset()
		if err := m.bind(piece, 1/float64(len(shard))); err != nil {
			return err
		}
		if err := m.machine.RunAll(); err != nil {
			return err
		}
	}
	return nil
}

// bind pads piece with zeros. It sets the mask to weight in the rows of the samples, and to 0 in the other rows.
func (m *line) bind(piece []int, weight float64) error {
	x := make([]float64, 2*m.rows)
	y := make([]float64, m.rows)
	mask := make([]float64, m.rows)
	for row, i := range piece {
		x[2*row], y[row] = sample(i)
		x[2*row+1] = 1 // for the intercept
		mask[row] = weight
	}

	let := func(n *gg.Node, data []float64) error {
		return gg.Let(n, tensor.New(tensor.WithShape(n.Shape()...), tensor.WithBacking(data)))
	}
	return errors.Join(let(m.x, x), let(m.y, y), let(m.mask, mask))
}

// sample returns a point of the line y = 3x + 1.
func sample(i int) (x, y float64) {
	x = 2*float64(i)/exampleSamples - 1
	return x, 3*x + 1
}
