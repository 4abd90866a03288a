package status

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/reduce"
)

// A shape is the way in which the ranks of a generated program communicate.
type shape string

const (
	dataParallel shape = "data-parallel"
	overlapped   shape = "overlapped" // data-parallel, with buckets that are started during the computation
	grid         shape = "grid"       // two ranks per row, and collectives in rows and columns
	pipeline     shape = "pipeline"
	poolInRounds shape = "pool in rounds" // rank 0 waits for all workers before it hands out more tasks
	poolOnDemand shape = "pool on demand"
)

// A fault is what is wrong with one rank of a generated program.
type fault string

const (
	noFault      fault = "healthy"
	alwaysSlow   fault = "always slow"
	sometimeSlow fault = "sometimes slow" // loses the same time as alwaysSlow, in every fourth computation
	hangs        fault = "hangs"
)

// A program is a generated job. Sleeping stands in for computation.
type program struct {
	Shape    shape
	Bytes    int
	Parts    int // buckets or microbatches per step
	Work     time.Duration
	Jitter   float64 // the relative deviation of Work, at most
	Fault    fault
	Culprit  int
	Slowdown float64
	Seed     uint64
}

// A generated job reports after observedFor. A culprit hangs after hangAfter, which leaves time to get stuck.
const observedFor, hangAfter = 4 * time.Second, time.Second

func (p *program) String() string {
	text := fmt.Sprintf("%s, %d parts, %d bytes, %v ±%.0f%%, %s", p.Shape, p.Parts, p.Bytes, p.Work, 100*p.Jitter, p.Fault)
	if p.Fault != noFault {
		text += fmt.Sprintf(" (rank %d, %.1f times)", p.Culprit, p.Slowdown)
	}
	return text
}

// A programRank is one rank of a running program.
type programRank struct {
	*program
	ctx    context.Context
	world  *allreduce.Group
	x      []float32
	rng    *rand.Rand
	start  time.Time
	counts int // of computations
}

// run runs the program until it fails.
func (p *program) run(ctx context.Context, w *harness.Worker, world *allreduce.Group) error {
	r := &programRank{
		program: p,
		ctx:     ctx,
		world:   world,
		x:       make([]float32, p.Bytes/4),
		rng:     rand.New(rand.NewPCG(p.Seed, uint64(world.Rank()))),
		start:   time.Now(),
	}
	time.AfterFunc(observedFor, func() { _ = w.Report("warm") }) // the test notices if this fails

	step, err := r.newStep()
	for err == nil {
		err = step()
	}
	return err
}

func (r *programRank) newStep() (func() error, error) {
	switch r.Shape {
	case dataParallel:
		return r.dataParallelStep, nil
	case overlapped:
		return r.overlappedStep, nil
	case grid:
		return r.newGridStep()
	case pipeline:
		return r.pipelineStep, nil
	}

	switch {
	case r.world.Rank() > 0:
		return r.workerStep, nil
	case r.Shape == poolInRounds:
		return r.coordinateRound, nil
	}
	return r.coordinateOnDemand, r.sendTasks()
}

// compute takes r.Work, or longer on the culprit.
func (r *programRank) compute() {
	r.counts++
	factor := 1 + r.Jitter*(2*r.rng.Float64()-1)

	switch {
	case r.world.Rank() != r.Culprit:
	case r.Fault == alwaysSlow:
		factor *= r.Slowdown
	case r.Fault == sometimeSlow && r.counts%4 == 0:
		factor += 4 * (r.Slowdown - 1)
	case r.Fault == hangs && time.Since(r.start) > hangAfter:
		<-time.After(time.Hour)
	}
	<-time.After(time.Duration(factor * float64(r.Work)))
}

func (r *programRank) sum(g *allreduce.Group) error {
	return allreduce.AllReduce(r.ctx, g, r.x, reduce.Sum)
}

func (r *programRank) dataParallelStep() error {
	if err := allreduce.Broadcast(r.ctx, r.world, r.x, 0); err != nil {
		return err
	}
	r.compute()
	return r.sum(r.world)
}

func (r *programRank) overlappedStep() error {
	var buckets []*allreduce.Work
	for range r.Parts {
		r.compute()
		x := make([]float32, len(r.x))
		bucket, err := r.world.Start(r.ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
		if err != nil {
			return err
		}
		buckets = append(buckets, bucket)
	}

	for _, bucket := range buckets {
		if err := bucket.Wait(r.ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *programRank) newGridStep() (func() error, error) {
	rank := r.world.Rank()
	row, err := r.world.Split(r.ctx, rank/2, rank)
	if err != nil {
		return nil, err
	}
	column, err := r.world.Split(r.ctx, rank%2, rank)
	if err != nil {
		return nil, err
	}

	return func() error {
		for range r.Parts {
			r.compute()
			if err := r.sum(row); err != nil {
				return err
			}
		}
		return r.sum(column)
	}, nil
}

// pipelineStep passes all microbatches forward and then backward, as GPipe does.
func (r *programRank) pipelineStep() error {
	for _, direction := range []int{1, -1} {
		for range r.Parts {
			if err := r.stage(r.world.Rank()-direction, r.world.Rank()+direction); err != nil {
				return err
			}
		}
	}
	return r.sum(r.world)
}

func (r *programRank) stage(from, to int) error {
	exists := func(rank int) bool { return rank >= 0 && rank < r.world.Size() }
	if exists(from) {
		if err := allreduce.Recv(r.ctx, r.world, r.x, from); err != nil {
			return err
		}
	}

	r.compute()
	if !exists(to) {
		return nil
	}
	return allreduce.Send(r.ctx, r.world, r.x, to)
}

func (r *programRank) workerStep() error { return r.stage(0, 0) }

// sendTasks gives each worker one task.
func (r *programRank) sendTasks() error {
	for worker := 1; worker < r.world.Size(); worker++ {
		if err := allreduce.Send(r.ctx, r.world, r.x, worker); err != nil {
			return err
		}
	}
	return nil
}

// receiveResult returns the worker that has sent it.
func (r *programRank) receiveResult() (worker int, err error) {
	work, err := r.world.Start(r.ctx, allreduce.RecvRequest(r.x, allreduce.AnySource))
	if err != nil {
		return 0, err
	}
	err = work.Wait(r.ctx)
	return work.Status().Source, err
}

func (r *programRank) coordinateRound() error {
	if r.Culprit == 0 { // a healthy coordinator does no work of its own
		r.compute()
	}
	if err := r.sendTasks(); err != nil {
		return err
	}

	for range r.world.Size() - 1 {
		if _, err := r.receiveResult(); err != nil {
			return err
		}
	}
	return nil
}

func (r *programRank) coordinateOnDemand() error {
	worker, err := r.receiveResult()
	if err != nil {
		return err
	}
	if r.Culprit == 0 {
		r.compute()
	}
	return allreduce.Send(r.ctx, r.world, r.x, worker)
}
