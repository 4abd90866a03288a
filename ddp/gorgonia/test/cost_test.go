// These tests have their own directory because they use internal packages of the root module; see
// docs/DEPENDENCIES.md.

package gorgonia_test

import (
	"bytes"
	"log/slog"
	"math"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	gg "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gorgonia"
	"github.com/ringo-ccl/ringo/internal/control/leasedir"
)

const scheduledSteps = 1 << 30

// trainUntilPreempted plays the scheduler of a program that has no code for one. run computes the gradients.
// It returns the program's reports and its log.
func trainUntilPreempted(t *testing.T, run func() error, weights gg.Nodes) ([]leasedir.Report, string) {
	lease := leasedir.Dir(t.TempDir())
	require.NoError(t, lease.Create())
	t.Setenv(leasedir.Variable, string(lease))

	var log bytes.Buffer
	job, err := ddp.Join(t.Context(), ddp.Config{Group: allreduce.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}})
	require.NoError(t, err)
	solver, err := gorgonia.NewSolver[float32](t.Context(), job, gg.NewVanillaSolver(gg.WithLearnRate(1e-6)), weights)
	require.NoError(t, err)
	solver.Steps = scheduledSteps

	require.NoError(t, os.Remove(lease.GrantFile()))
	for err == nil {
		require.NoError(t, run())
		err = solver.Step(gg.NodesToValueGrads(weights))
	}
	require.ErrorIs(t, err, ddp.ErrStopped)
	require.NoError(t, solver.Close())
	require.NoError(t, job.Close())

	reports, _, err := lease.Read(0)
	require.NoError(t, err)
	require.NotEmpty(t, reports)
	assert.Equal(t, leasedir.Stopped, reports[len(reports)-1].Kind)
	assert.Equal(t, job.Step(), reports[len(reports)-1].Step)
	return reports, log.String()
}

// onTape returns a function that runs the graph of the weights on a TapeMachine.
func onTape(t *testing.T, weights ...*gg.Node) func() error {
	machine := gg.NewTapeMachine(weights[0].Graph(), gg.BindDualValues(weights...))
	t.Cleanup(func() { machine.Close() })
	return func() error {
		machine.Reset()
		return machine.RunAll()
	}
}

// firstLoss returns the first loss in reports, or NaN.
func firstLoss(reports []leasedir.Report) float64 {
	for _, r := range reports {
		if !math.IsNaN(r.Loss) {
			return r.Loss
		}
	}
	return math.NaN()
}

func newVector(g *gg.ExprGraph, name string, elements ...float32) *gg.Node {
	return gg.NodeFromAny(g, tensor.New(tensor.WithBacking(elements)), gg.WithName(name))
}

func sumOfSquares(w *gg.Node) *gg.Node { return gg.Must(gg.Sum(gg.Must(gg.Square(w)))) }

func TestSchedulerGetsTheCost(t *testing.T) {
	for _, test := range []struct {
		name string
		cost func(w *gg.Node) *gg.Node
		want float64
	}{
		{"plain", sumOfSquares, 25},
		{"with a penalty", func(w *gg.Node) *gg.Node { return gg.Must(gg.Add(sumOfSquares(w), gg.Must(gg.Sum(w)))) }, 32},
		{"used by its own gradient", func(w *gg.Node) *gg.Node { return gg.Must(gg.Sqrt(sumOfSquares(w))) }, 5},
		{"used by a metric", func(w *gg.Node) *gg.Node {
			cost := sumOfSquares(w)
			gg.Must(gg.Neg(cost))
			return cost
		}, 25},
	} {
		t.Run(test.name, func(t *testing.T) {
			g := gg.NewGraph()
			w := newVector(g, "w", 3, 4)
			_, err := gg.Grad(test.cost(w), w)
			require.NoError(t, err)

			reports, _ := trainUntilPreempted(t, onTape(t, w), gg.Nodes{w})
			assert.Equal(t, test.want, firstLoss(reports))
			assert.Equal(t, scheduledSteps, reports[len(reports)-1].Steps)
		})
	}

	t.Run("LispMachine", func(t *testing.T) {
		g := gg.NewGraph()
		w := newVector(g, "w", 3, 4)
		sumOfSquares(w)
		run := func() error {
			g.UnbindAllNonInputs()
			machine := gg.NewLispMachine(g)
			defer machine.Close()
			return machine.RunAll()
		}

		reports, _ := trainUntilPreempted(t, run, gg.Nodes{w})
		assert.Equal(t, 25.0, firstLoss(reports))
	})
}

func TestSeveralCostsAreNotReported(t *testing.T) {
	g := gg.NewGraph()
	weights := gg.Nodes{newVector(g, "generator", 1, 2), newVector(g, "critic", 3, 4)}
	for _, w := range weights {
		_, err := gg.Grad(sumOfSquares(w), w)
		require.NoError(t, err)
	}

	reports, log := trainUntilPreempted(t, onTape(t, weights...), weights)
	assert.True(t, math.IsNaN(firstLoss(reports)))
	assert.Contains(t, log, "call Job.ReportLoss")
}
