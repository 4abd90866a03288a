package links

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/placement"
)

// observerFunc adapts a function to [observe.Observer].
type observerFunc func(observe.Event)

func (f observerFunc) WantsSpans() bool                           { return false }
func (f observerFunc) Observe(_ context.Context, e observe.Event) { f(e) }

// TestPredictionsTakeAboutASecond checks the number of calls per size, including the one that is timed
// alone.
func TestPredictionsTakeAboutASecond(t *testing.T) {
	useSmallSizes(t)
	levels := newLevels([]string{"node", "cluster"}, []sample{{}, {us: 1, gbPerS: 1}})
	topology, err := placement.NewTopology(levels, []placement.Node{{Name: "a", Slots: 2}})
	require.NoError(t, err)

	for perCall, wantCalls := range map[time.Duration]int{0: 1 + 20, time.Second / 4: 1 + 7, 2 * time.Second: 1 + 3} {
		calls := 0
		delay := observerFunc(func(e observe.Event) {
			if e.Kind == observe.OperationStarted && e.Group.Rank == 0 && e.Operation.Bytes == sizes[0] {
				calls++
				<-time.After(perCall)
			}
		})

		n := &fakeNetwork{locations: make([]string, 2)}
		n.run(t, func(ctx context.Context, p *prober) error {
			predictions, err := measurePredictions(ctx, p.g, topology, []int{0, 0})
			if err == nil {
				assert.InDelta(t, perCall.Seconds(), predictions[0].Measured, 1e-6)
			}
			return err
		}, delay)
		assert.Equal(t, wantCalls, calls, "%v per call", perCall)
	}
}

func TestOverlapCalls(t *testing.T) {
	// There are three calls alone and five together with a computation.
	for ranks, want := range map[int]int{1: 0, 2: 3 + 5} {
		calls := 0
		count := observerFunc(func(e observe.Event) {
			if e.Kind == observe.OperationStarted && e.Group.Rank == 0 && e.Operation.Bytes == overlapBytes {
				calls++
			}
		})

		n := &fakeNetwork{locations: make([]string, ranks)}
		n.run(t, func(ctx context.Context, p *prober) error {
			_, err := measureOverlap(ctx, p.g)
			return err
		}, count)
		assert.Equal(t, want, calls, "%d ranks", ranks)
	}
}

func TestMedianFraction(t *testing.T) {
	assert.Equal(t, 0.0, medianFraction([]float64{-2, -1, 0.5}))
	assert.Equal(t, 0.5, medianFraction([]float64{-2, 0.5, 3}))
	assert.Equal(t, 1.0, medianFraction([]float64{0.5, 2, 3}))
}

func TestComputeTakesTime(t *testing.T) {
	assert.Positive(t, compute(50))
}

// TestAbortBeforeOverlap aborts the group between the second barrier and the start of the AllReduce.
func TestAbortBeforeOverlap(t *testing.T) {
	var g *allreduce.Group
	abort := observerFunc(func(e observe.Event) {
		if e.Kind == observe.OperationEnded && e.Operation.Seq == 2 {
			g.Abort(nil)
		}
	})

	n := &fakeNetwork{locations: make([]string, 1)}
	n.run(t, func(ctx context.Context, p *prober) error {
		g = p.g
		_, _, err := timeComputation(ctx, g, make([]float32, 1), 1)
		assert.ErrorIs(t, err, allreduce.ErrAborted)
		return nil
	}, abort)
}

// TestAbortDuringOverlap lets rank 0 abort the group instead of taking part in the AllReduce.
func TestAbortDuringOverlap(t *testing.T) {
	started := make(chan struct{})
	observer := observerFunc(func(e observe.Event) {
		if e.Kind == observe.OperationStarted && e.Operation.Name == "allreduce" {
			close(started)
		}
	})

	allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			_, _, err := timeComputation(ctx, g, make([]float32, 1), 1)
			assert.ErrorContains(t, err, "measure overlap")
			return nil
		}

		for range 2 {
			if err := g.Barrier(ctx); err != nil {
				return err
			}
		}
		<-started
		g.Abort(nil)
		return nil
	}, allreducetest.InProcess(), allreducetest.Configure(func(c *allreduce.Config) { c.Observer = observer }))
}
