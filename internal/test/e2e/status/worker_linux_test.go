package status

import (
	"context"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/reduce"
)

// A behavior is a bug in the program of a job. It appears after a warm-up.
type behavior string

const (
	healthy   behavior = ""
	straggler behavior = "straggler" // the culprit is late for every call
	skip      behavior = "skip"      // the culprit makes no more calls
	mismatch  behavior = "mismatch"  // the culprit passes a shorter buffer
	deadlock  behavior = "deadlock"  // ranks 2 and 3 wait for a message from each other
)

// culprit is the rank that misbehaves.
const culprit = 3

const (
	warmUpSteps    = 30
	computeTime    = 2 * time.Millisecond
	stragglerDelay = 140 * time.Millisecond
)

// A plan configures the ranks.
type plan struct {
	Buckets  int // if positive, a step starts so many AllReduces of Bytes in all
	Behavior behavior
	Bytes    int // of each AllReduce
	// Program, if not nil, runs instead of the training loop.
	Program *program
}

// train is the workload. It imitates a training loop until it fails, and reports the end of the warm-up.
// Unlike harness.Train, it does not fill or verify its buffer, which would take CPU time from the ranks
// whose timing is being diagnosed.
func train(ctx context.Context, w *harness.Worker, p plan) error {
	g, err := w.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	if p.Program != nil {
		return p.Program.run(ctx, w, g)
	}

	x := make([]float32, p.Bytes/4)
	for range warmUpSteps {
		if err := step(ctx, g, x, plan{Behavior: healthy}); err != nil {
			return err
		}
	}
	if err := w.Report("warm"); err != nil {
		return err
	}

	for {
		if err := step(ctx, g, x, p); err != nil {
			return err
		}
	}
}

func step(ctx context.Context, g *allreduce.Group, x []float32, p plan) error {
	b := p.Behavior
	<-time.After(computeTime)

	if b == deadlock && g.Rank() >= 2 {
		partner := g.Rank() ^ 1 // 3 for rank 2, and 2 for rank 3
		return allreduce.Recv(ctx, g, x, partner)
	}
	if g.Rank() == culprit {
		switch b {
		case straggler:
			<-time.After(stragglerDelay)
		case skip:
			<-time.After(time.Hour)
		case mismatch:
			<-time.After(10 * stragglerDelay) // so that the majority's calls are on record
			x = x[1:]
		}
	}
	if p.Buckets > 0 {
		return sumBuckets(ctx, g, x, p.Buckets)
	}
	return allreduce.AllReduce(ctx, g, x, reduce.Sum)
}

func sumBuckets(ctx context.Context, g *allreduce.Group, x []float32, buckets int) error {
	var started []*allreduce.Work
	for bucket := range slices.Chunk(x, len(x)/buckets) {
		w, err := g.Start(ctx, allreduce.AllReduceRequest(bucket, bucket, reduce.Sum))
		if err != nil {
			return err
		}
		started = append(started, w)
	}

	for _, w := range started {
		if err := w.Wait(ctx); err != nil {
			return err
		}
	}
	return nil
}
