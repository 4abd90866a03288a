package links

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/reduce"
)

// Prediction holds the predicted and measured time of an AllReduce, in seconds.
type Prediction struct {
	Bytes               int
	Predicted, Measured float64
}

// sizes lists the message sizes in bytes for Report.Predictions.
var sizes = []int{64 << 10, 256 << 10, 1 << 20, 4 << 20, 16 << 20}

// measurePredictions measures AllReduce at each size and evaluates the cost model for it. It omits the sizes
// that would take seconds per call.
func measurePredictions(ctx context.Context, auto *allreduce.Group, t *placement.Topology, hostOf []int) ([]Prediction, error) {
	if auto.Size() < 2 {
		return nil, nil
	}

	var predictions []Prediction
	for _, bytes := range sizes {
		once, err := timeAllReduce(ctx, auto, bytes/elementSize, 1)
		if err != nil {
			return nil, err
		}

		const minCalls, maxCalls = 3, 20
		callsPerSecond := int(time.Second / max(once, 1))
		typical, err := timeAllReduce(ctx, auto, bytes/elementSize, min(minCalls+callsPerSecond, maxCalls))
		if err != nil {
			return nil, err
		}

		predicted := t.AllReduce(hostOf, &placement.Job{Bytes: float64(bytes)})
		predictions = append(predictions, Prediction{Bytes: bytes, Predicted: predicted.Seconds, Measured: typical.Seconds()})
		if typical > time.Second/4 { // the next size is four times as large
			break
		}
	}
	return predictions, nil
}

// overlapBytes is the message size of the overlap measurement.
const overlapBytes = 4 << 20

// measureOverlap returns the fraction of an asynchronous AllReduce that is hidden by a computation of
// at least equal length, on the rank where it is lowest.
func measureOverlap(ctx context.Context, g *allreduce.Group) (float64, error) {
	if g.Size() < 2 {
		return 0, nil
	}

	x := make([]float32, overlapBytes/elementSize)
	communicating, err := timeAllReduce(ctx, g, len(x), 3)
	if err != nil {
		return 0, err
	}
	work := 1
	for compute(work) < communicating {
		work *= 2
	}

	fractions := make([]float64, 5)
	for i := range fractions {
		computing, both, err := timeComputation(ctx, g, x, work)
		if err != nil {
			return 0, err
		}
		saved := computing + communicating - both
		fractions[i] = float64(saved) / float64(communicating)
	}

	lowest := []float64{medianFraction(fractions)}
	err = allreduce.AllReduce(ctx, g, lowest, reduce.Min)
	return lowest[0], err
}

// medianFraction returns the median of fractions, which noise may have pushed below 0 or above 1.
func medianFraction(fractions []float64) float64 { return min(max(bench.Median(fractions), 0), 1) }

// timeComputation returns the duration of compute(work) alone, and together with an AllReduce of x.
func timeComputation(ctx context.Context, g *allreduce.Group, x []float32, work int) (alone, together time.Duration, err error) {
	if err := g.Barrier(ctx); err != nil { // compute at the same time: local ranks share CPUs
		return 0, 0, err
	}
	alone = compute(work)

	if err := g.Barrier(ctx); err != nil {
		return 0, 0, err
	}
	start := time.Now()
	pending, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
	if err != nil {
		return 0, 0, err
	}
	compute(work)
	if err := pending.Wait(ctx); err != nil {
		return 0, 0, fmt.Errorf("measure overlap: %w", err)
	}
	return alone, time.Since(start), nil
}

// compute runs a CPU-bound loop whose length is proportional to work, and returns its duration.
func compute(work int) time.Duration {
	start := time.Now()
	x := 1.0
	for i := range work * 100000 {
		x += 1 / (x + float64(i))
	}

	if x < 0 { // never true; keeps the loop from being optimized away
		return 0
	}
	return time.Since(start)
}
