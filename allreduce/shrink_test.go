package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// An elasticRank is a rank of a training job that recovers from failures.
type elasticRank struct {
	server     *rendezvous.Memory
	launchRank int
	crashStep  int // the step at which the rank crashes, or -1
}

const trainingSteps = 30

// train runs trainingSteps steps, shrinking the group after failures, and returns the world size of
// the last step. If grow is set, it also admits joining ranks and continues until the group is
// complete.
func (r elasticRank) train(ctx context.Context, ranks int, grow bool) (last int, err error) {
	store := r.server.Client()
	defer store.Close()
	g, err := allreduce.Join(ctx, allreduce.Config{Rank: r.launchRank, WorldSize: ranks, Store: store, Logger: discard})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, g.Close()) }()
	for step := int64(0); step < trainingSteps || grow && last < ranks; {
		if step == int64(r.crashStep) {
			store.Crash() // simulates a crash
			return 0, nil
		}
		state := []int64{1, step}
		err := allreduce.AllReduce(ctx, g, state[:1], reduce.Sum)
		if err == nil {
			// gives a joining rank the current step
			err = allreduce.AllReduce(ctx, g, state[1:], reduce.Max)
		}
		next := g
		if err == nil {
			if last = int(state[0]); last != g.Size() {
				return 0, fmt.Errorf("step %d: the sum is %d in a group of %d", step, last, g.Size())
			}
			if step = state[1] + 1; grow {
				next, err = g.Grow(ctx)
			}
		}
		if errors.As(err, new(*allreduce.RankError)) {
			next, err = g.Shrink(ctx)
		}
		if err != nil {
			return 0, fmt.Errorf("step %d: %w", step, err)
		}
		if next != g {
			g.Close()
			g = next
		}
	}
	return last, nil
}

// TestShrink checks that the survivors continue after a rank crashes at a random step.
func TestShrink(t *testing.T) {
	rnd := testenv.Rand(t)
	for range iterations(8, 25) {
		leak.Check(t)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		server, victim := rendezvous.NewMemory(), rnd.IntN(4)
		var all sync.WaitGroup
		for launchRank := range 4 {
			r := elasticRank{server, launchRank, -1}
			if launchRank == victim {
				r.crashStep = rnd.IntN(trainingSteps)
			}
			all.Go(func() {
				last, err := r.train(ctx, 4, false)
				if want := map[bool]int{true: 0, false: 3}[launchRank == victim]; err != nil || last != want {
					t.Errorf("rank %d (victim %d): final world size is %d, want %d; error: %v", launchRank, victim, last, want, err)
				}
			})
		}
		all.Wait()
		cancel()
	}
}

// TestGrow checks that a restarted rank rejoins the group.
func TestGrow(t *testing.T) {
	rnd := testenv.Rand(t)
	for range iterations(1, 5) {
		leak.Check(t)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		server, victim := rendezvous.NewMemory(), rnd.IntN(4)
		var all sync.WaitGroup
		for launchRank := range 4 {
			all.Go(func() {
				r := elasticRank{server, launchRank, -1}
				if launchRank == victim {
					r.crashStep = rnd.IntN(trainingSteps)
					if _, err := r.train(ctx, 4, true); err != nil {
						t.Errorf("rank %d before its crash: %v", launchRank, err)
					}
					r.crashStep = -1
				}
				if last, err := r.train(ctx, 4, true); err != nil || last != 4 {
					t.Errorf("rank %d (victim %d): final world size is %d, want 4; error: %v", launchRank, victim, last, err)
				}
			})
		}
		all.Wait()
		cancel()
	}
}

// An absentDriver calls onOpen and reports that the hardware is missing.
type absentDriver struct{ onOpen func() }

func (*absentDriver) Name() string { return "absent" }

func (d *absentDriver) Open(context.Context, transport.Identity) (transport.Transport, error) {
	d.onOpen()
	return nil, transport.ErrNotSupported
}

func TestShrinkCanceledWhileConnecting(t *testing.T) {
	absent, cause := &absentDriver{func() {}}, errors.New("preempted")
	err := runGroup(t, 1, using(absent, drivers()["tcp"]()), func(ctx context.Context, g *allreduce.Group) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		absent.onOpen = func() { cancel(cause) }
		_, err := g.Shrink(ctx)
		return err
	})[0]
	if !errors.Is(err, context.Canceled) || !errors.Is(err, cause) || errors.Is(err, transport.ErrNotSupported) {
		t.Errorf("Shrink returned %v, want only the context's error and cause", err)
	}
}
