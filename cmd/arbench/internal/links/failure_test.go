package links

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

// A step is a barrier or a run of other equal operations, such as the calls of a latency test.
type step struct {
	group, name string
	bytes       int
}

// An interruption cancels the context of rank 1 while it waits for rank 0 in a chosen step.
type interruption struct {
	step      int  // counted from 1
	worldOnly bool // the operations of pairs do not count

	// Used by rank 0.
	steps     int
	current   step
	usesQueue bool
	operation string // the interrupted one as errors name it, or ""

	cancel atomic.Pointer[context.CancelFunc] // of rank 1
}

func (i *interruption) WantsSpans() bool { return false }

func (i *interruption) Observe(_ context.Context, e observe.Event) {
	if e.Kind != observe.OperationStarted || e.Group.LaunchRank != 0 {
		return
	}
	if i.advance(e) {
		i.operation = fmt.Sprintf("%s #%d:", e.Operation.Name, e.Operation.Seq)
		<-time.After(time.Second) // until rank 1 waits in the same operation
		cancel := *i.cancel.Load()
		cancel()
		<-time.After(time.Second) // until it has failed
	}
}

// advance counts the operation that e starts, and reports whether it begins the chosen step.
func (i *interruption) advance(e observe.Event) bool {
	ignoresGroup := i.worldOnly && e.Group.Name != "world"
	if i.usesQueue || ignoresGroup {
		return false
	}
	previous := i.current
	i.current = step{e.Group.ID, e.Operation.Name, e.Operation.Bytes}

	// From the first AllReduce that overlaps a computation, operations cannot be held back. The worker
	// of the group's queue would wait for a mutex meanwhile, which stops virtual time.
	i.usesQueue = previous.name == "barrier" && i.current.bytes == overlapBytes
	repeated := i.current == previous && i.current.name != "barrier"
	if i.usesQueue || repeated {
		return false
	}
	i.steps++
	return i.steps == i.step
}

// run runs f on n. It checks that rank 1 returns the error of the interrupted operation, and not that of
// a later one. It reports whether f has that many steps.
func (i *interruption) run(t *testing.T, n *fakeNetwork, f func(context.Context, *prober) error) bool {
	var err error
	n.run(t, func(ctx context.Context, p *prober) error {
		if p.g.Rank() != 1 {
			_ = f(ctx, p) // fails as a consequence
			return nil
		}

		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		i.cancel.Store(&cancel)
		err = f(ctx, p)
		return nil
	}, i)

	if i.operation == "" {
		assert.NoError(t, err)
		return false
	}
	if assert.ErrorContains(t, err, i.operation, "step %d", i.step) {
		assert.NotContains(t, err.Error(), "no longer usable", "step %d", i.step)
	}
	return true
}

// TestFirstErrorIsReturned interrupts each step in turn.
func TestFirstErrorIsReturned(t *testing.T) {
	testenv.Long(t)
	useSmallSizes(t)
	measure := func(ctx context.Context, p *prober) error {
		_, err := measureEverything(ctx, p.g)
		return err
	}
	survey := func(ctx context.Context, p *prober) error {
		_, err := p.survey(ctx)
		return err
	}

	for _, test := range []struct {
		name      string
		locations []string
		worldOnly bool
		f         func(context.Context, *prober) error
	}{
		{name: "one host", locations: make([]string, 2), f: measure},
		{name: "two racks", locations: []string{"rack=a", "rack=b"}, worldOnly: true, f: survey},
	} {
		t.Run(test.name, func(t *testing.T) {
			for step := 1; ; step++ {
				i := &interruption{step: step, worldOnly: test.worldOnly}
				if !i.run(t, &fakeNetwork{locations: test.locations}, test.f) {
					assert.Greater(t, step, 10)
					return
				}
			}
		})
	}
}

// TestFailureWhileConfirming aborts the group as it measures a suspect again.
func TestFailureWhileConfirming(t *testing.T) {
	testenv.Long(t)
	for name, isSlow := range map[string]func(rankPair) bool{
		"host": func(link rankPair) bool { return link[1] == 3 },
		"link": func(link rankPair) bool { return link == rankPair{2, 3} },
	} {
		var world atomic.Pointer[allreduce.Group] // of any rank
		n := &fakeNetwork{locations: make([]string, 4), bandwidth: func(link rankPair, measurement int) float64 {
			if measurement == 2 {
				world.Load().Abort(nil)
			}
			if isSlow(link) {
				return nic / 2
			}
			return nic
		}}

		n.run(t, func(ctx context.Context, p *prober) error {
			world.Store(p.g)
			_, err := p.survey(ctx)
			assert.ErrorIs(t, err, allreduce.ErrAborted, name)
			return nil
		})
	}
}
