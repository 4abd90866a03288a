// Command recovery shows Recover and Grow, which package ddp automates. It fits a line by gradient
// descent and recovers when a rank fails. Run it and kill one of the ranks:
//
//	go build ./examples/recovery
//	ringo run -np 4 --restarts 1 -- ./recovery -pause 10ms
//
// The launcher restarts the rank, which rejoins the group. To continue with fewer ranks instead,
// replace "--restarts 1" with "--keep-going". With "--spares 1", a process that is already waiting takes
// the place of the failed rank.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

const points = 1000 // number of samples of the line y = 3x + 2

var (
	steps = flag.Int64("steps", 1000, "number of training steps")
	pause = flag.Duration("pause", 0, "simulated compute time per step")
)

// model is the training state. It is identical on all ranks after each step.
type model struct {
	step             int64
	slope, intercept float64
}

func main() {
	flag.Parse()
	var m model
	if err := m.train(context.Background()); err != nil {
		log.Fatal(err)
	}
}

// train runs the training loop. It switches to a smaller group when a rank fails, and to a larger
// one when a restarted rank rejoins.
func (m *model) train(ctx context.Context) error {
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if errors.Is(err, allreduce.ErrFinished) {
		return nil // a spare or a replacement that is no longer needed
	}
	if err != nil {
		return err
	}

	for {
		next, err := m.trainWithGroup(ctx, g)
		if err != nil {
			log.Printf("step %d: %v", m.step, err)
			if next, err = g.Recover(ctx, err); err != nil {
				g.Close() // err is more informative
				return err
			}
		}

		if next == nil {
			return finish(g)
		}
		g.Close() // next has replaced it

		for _, lost := range next.Lost() {
			log.Printf("step %d: continuing without launch rank %d on %s", m.step, lost.LaunchRank, lost.Host)
		}
		g = next
	}
}

// finish closes g after the last step. A mismatch of the ranks' calls means that the model may be wrong. Any
// other failure, such as a rank that is killed now, comes too late to affect the model.
func finish(g *allreduce.Group) error {
	err := g.Close()
	if errors.Is(err, allreduce.ErrMismatch) {
		return err
	}
	if err != nil {
		log.Printf("after the last step: %v", err)
	}
	return nil
}

// trainWithGroup trains with the ranks of g. It returns nil when training is complete, a new group
// when ranks have rejoined, or an error when a rank has failed.
func (m *model) trainWithGroup(ctx context.Context, g *allreduce.Group) (next *allreduce.Group, err error) {
	if err := m.synchronize(ctx, g); err != nil {
		return nil, err
	}

	fmt.Printf("step %d: rank %d of %d\n", m.step, g.Rank(), g.Size())
	for m.step < *steps {
		if err := m.trainStep(ctx, g); err != nil {
			return nil, err
		}

		// Grow returns g itself if no rank is waiting. Without the store no rank can join, but
		// training can continue.
		next, err := g.Grow(ctx)
		if next == g || errors.Is(err, allreduce.ErrStoreLost) {
			continue
		}
		return next, err
	}

	fmt.Printf("step %d: y = %.3fx + %.3f, by %d ranks\n", m.step, m.slope, m.intercept, g.Size())
	return nil, nil
}

// synchronize copies the most advanced model to all ranks. A restarted rank or a spare has no state, and
// after a failure only some ranks may have completed the last step.
func (m *model) synchronize(ctx context.Context, g *allreduce.Group) error {
	// Encode the step and the rank in one value, so that the maximum identifies the root.
	latest := []int64{m.step*int64(g.Size()) + int64(g.Rank())}
	if err := allreduce.AllReduce(ctx, g, latest, reduce.Max); err != nil {
		return err
	}

	root := int(latest[0] % int64(g.Size()))

	state := []float64{float64(m.step), m.slope, m.intercept}
	if err := allreduce.Broadcast(ctx, g, state, root); err != nil {
		return err
	}
	m.step = int64(state[0])
	m.slope = state[1]
	m.intercept = state[2]
	return nil
}

// trainStep computes the gradient of this rank's samples, sums the gradients of all ranks and
// updates the model.
func (m *model) trainStep(ctx context.Context, g *allreduce.Group) error {
	time.Sleep(*pause)

	sum := make([]float64, 3) // the two partial derivatives and the sample count
	for i := g.Rank(); i < points; i += g.Size() {
		x := float64(i) / points
		residual := m.slope*x + m.intercept - (3*x + 2)
		sum[0] += residual * x
		sum[1] += residual
		sum[2]++
	}

	if err := allreduce.AllReduce(ctx, g, sum, reduce.Sum); err != nil {
		return err
	}
	if sum[2] != points {
		log.Fatalf("step %d: gradient covers %v points, want %d", m.step, sum[2], points)
	}

	m.slope -= sum[0] / points
	m.intercept -= sum[1] / points
	m.step++
	return nil
}
