package allreduce_test

// This file makes some ranks of a generated program, its victims, hang or pause. No timeout may name another rank, and
// the recovery must keep all the others.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

func TestProgramsWithHangingRank(t *testing.T) {
	timedOut, named := runFaultyPrograms(t, func(t *testing.T, r *rand.Rand) *faultyProgram {
		return newFaultyProgram(t, r, 2+r.IntN(4), 1)
	})
	assertMostlyNamed(t, timedOut, named)
}

// A hung disk or GPU driver stops all ranks of a host at once.
func TestProgramsWithSeveralHangingRanks(t *testing.T) {
	timedOut, named := runFaultyPrograms(t, func(t *testing.T, r *rand.Rand) *faultyProgram {
		size := 4 + r.IntN(5)
		victims := 2 + r.IntN(size/2-1) // up to half of the ranks
		return newFaultyProgram(t, r, size, victims)
	})
	assertMostlyNamed(t, timedOut, named)
}

// The victim continues just before the limit. The ranks that have waited for it then compute, so the limit of a rank
// that waits for them in turn expires while they are in no call.
func TestProgramsWithPausingRank(t *testing.T) {
	runFaultyPrograms(t, func(t *testing.T, r *rand.Rand) *faultyProgram {
		h := newFaultyProgram(t, r, 2+r.IntN(4), 1)
		h.pause = h.limit - time.Duration(1+r.IntN(500))*time.Millisecond
		h.computation = time.Duration(r.IntN(2000)) * time.Millisecond
		return h
	})
}

// runFaultyPrograms returns in how many programs an operation has timed out, and in how many it has named a victim.
//
// A timeout may name a healthy rank whose receive looks like a listener. That must be rare, and the rank must stay.
func runFaultyPrograms(t *testing.T, generate func(*testing.T, *rand.Rand) *faultyProgram) (timedOut, named int) {
	misnamed := 0
	forEachProgram(t, 1, func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			h := generate(t, r)
			h.run(modeledNetwork(oneOf(r, []inproc.Config{{}, {Latency: 5 * time.Millisecond}})))

			if h.timedOut {
				timedOut++
			}
			if h.named {
				named++
			}
			if h.misnamed {
				misnamed++
			}
		})
	})

	t.Logf("an operation has timed out in %d programs, has named a victim in %d, and a healthy rank in %d", timedOut, named, misnamed)
	assert.LessOrEqual(t, misnamed, 2+timedOut/50)
	return timedOut, named
}

// assertMostlyNamed checks that errors without a name remain the exception. An error may name nobody, for example if the
// hanging rank seems to wait for a message, but the recovery then takes the join timeout.
func assertMostlyNamed(t *testing.T, timedOut, named int) {
	t.Helper()
	if timedOut >= 50 {
		assert.Greater(t, float64(named)/float64(timedOut), 0.6)
	}
}

// A faultyProgram is a generated program in which some ranks stop at the same step.
type faultyProgram struct {
	*generatedProgram
	t *testing.T

	victims       []int // the launch ranks that stop
	stopsAt       int   // the index of the first step that they do not begin
	limit         time.Duration
	usesDeadlines bool // instead of OpTimeout

	// These fields are 0 if the victims hang.
	pause       time.Duration // from when the first goroutine of a victim stops until all continue
	computation time.Duration // follows each step that the pause has delayed

	joining    sync.WaitGroup // counts the ranks whose Join has not returned
	beginPause sync.Once
	resumed    chan struct{} // closed after the pause or, if the victims hang, when the other ranks are done

	recoveryHasLimit atomic.Bool // some rank has called Recover with an OpTimeout, or after a timeout

	mu              sync.Mutex
	timedOut, named bool  // in an operation of any rank, as opposed to the recovery
	misnamed        bool  // such a timeout has named a healthy rank
	recovered       []int // the launch ranks that have got a new group
	survivors       [][]int
}

// newFaultyProgram returns a program of size ranks, of which the given number hang.
func newFaultyProgram(t *testing.T, r *rand.Rand, size, victims int) *faultyProgram {
	p := &generatedProgram{recovers: true}
	p.generate(r, size, []time.Duration{time.Millisecond, 300 * time.Millisecond})

	h := &faultyProgram{
		generatedProgram: p,
		t:                t,
		victims:          r.Perm(len(p.threads))[:victims],
		stopsAt:          len(p.listing),
		limit:            p.paused + 10*time.Second, // only a victim can make a rank wait that long
		usesDeadlines:    r.IntN(2) == 0,
		resumed:          make(chan struct{}),
	}
	p.withLimit = h.withDeadline

	// Take the earliest of one step per victim, so that no victim has finished before.
	for _, victim := range h.victims {
		steps := slices.Concat(p.threads[victim][:]...)
		h.stopsAt = min(h.stopsAt, oneOf(r, steps).index)
	}
	return h
}

func (h *faultyProgram) isVictim(launchRank int) bool { return slices.Contains(h.victims, launchRank) }

func (h *faultyProgram) hangs(launchRank int) bool { return h.pause == 0 && h.isVictim(launchRank) }

func (h *faultyProgram) run(network transport.Driver) {
	t := h.t
	cfg := using(network)
	cfg.Logger = discard
	cfg.WorldSize = len(h.threads)
	cfg.JoinTimeout = 4 * h.limit // exceeds the limit of any step
	if !h.usesDeadlines {
		cfg.OpTimeout = h.limit
	}
	configs := sameConfigs(cfg.WorldSize, cfg)
	for _, client := range attachStore(configs) {
		defer client.Close()
	}

	h.joining.Add(len(configs))
	var others, hanging sync.WaitGroup
	for rank, c := range configs {
		c.Rank = rank
		if h.hangs(rank) {
			hanging.Go(func() { h.runRank(c) })
		} else {
			others.Go(func() { h.runRank(c) })
		}
	}
	others.Wait()
	if h.pause == 0 {
		// The other ranks may have had nothing to do but to close. A victim that resumes aborts the group, which would
		// fail the Join of another victim if that call had not returned yet.
		h.joining.Wait()
		close(h.resumed)
	}
	hanging.Wait()

	slices.Sort(h.recovered)
	for _, survivors := range h.survivors {
		assert.Equal(t, h.recovered, survivors, "the members after the recovery")
	}
	if t.Failed() {
		fault := "hang"
		if h.pause > 0 {
			fault = fmt.Sprintf("pause for %v", h.pause)
		}
		t.Logf("ranks %v %s at step %d (limit: %v, deadlines: %v, computation: %v):\n%s",
			h.victims, fault, h.stopsAt, h.limit, h.usesDeadlines, h.computation, strings.Join(h.listing, "\n"))
	}
}

// runRank runs the goroutines of one rank. The first error cancels the others, and the rank then recovers.
func (h *faultyProgram) runRank(c allreduce.Config) {
	g, err := allreduce.Join(h.t.Context(), c)
	h.joining.Done()
	if !assert.NoError(h.t, err) {
		return
	}
	world := h.world[c.Rank]
	world.g = g
	close(world.joined)
	defer g.Close()

	ctx, fail := context.WithCancelCause(h.t.Context())
	defer fail(nil)

	var threads sync.WaitGroup
	for _, steps := range h.threads[c.Rank] {
		threads.Go(func() {
			for _, step := range steps {
				if h.isVictim(c.Rank) && step.index >= h.stopsAt {
					h.stop(fail)
				}
				if err := h.runStep(ctx, step); err != nil && !h.hangs(c.Rank) {
					fail(err)
				}
			}
		})
	}
	threads.Wait()

	h.closeSubgroups(c.Rank)
	if cause := context.Cause(ctx); cause != nil && !world.closed && !h.hangs(c.Rank) {
		h.recover(g, cause)
	}
}

// stop blocks a goroutine of a victim. If the victim hangs, stop then calls fail to end the remaining steps.
func (h *faultyProgram) stop(fail context.CancelCauseFunc) {
	if h.pause == 0 {
		<-h.resumed
		fail(errors.New("the test is over"))
		return
	}

	h.beginPause.Do(func() {
		time.AfterFunc(h.pause, func() { close(h.resumed) })
	})
	<-h.resumed
}

// withDeadline is the program's withLimit.
func (h *faultyProgram) withDeadline(ctx context.Context) context.Context {
	limit := h.limit
	if !h.usesDeadlines {
		limit *= 3 // OpTimeout does not end a loop that polls
	}

	// The context must outlast its step, because an operation that the step has started may still be running.
	ctx, cancel := context.WithTimeout(ctx, limit)
	h.t.Cleanup(cancel)
	return ctx
}

// runStep runs step, and records its timeouts.
func (h *faultyProgram) runStep(ctx context.Context, step programStep) error {
	start := time.Now()
	err := step.run(ctx)
	if wasDelayed := time.Since(start) > h.limit/2; wasDelayed && err == nil {
		<-time.After(h.computation)
	}

	if errors.Is(err, allreduce.ErrTimeout) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.timedOut = true
		for _, launchRank := range namedByTimeouts(err) {
			h.named = h.named || h.isVictim(launchRank)
			h.misnamed = h.misnamed || !h.isVictim(launchRank)
		}
	}
	return err
}

// namedByTimeouts returns the launch ranks that the timeouts within err name.
func namedByTimeouts(err error) (launchRanks []int) {
	switch e := err.(type) { //nolint:errorlint // this function unwraps err itself
	case *allreduce.RankError:
		if errors.Is(e, allreduce.ErrTimeout) && e.LaunchRank >= 0 {
			return []int{e.LaunchRank}
		}
	case interface{ Unwrap() error }:
		return namedByTimeouts(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			launchRanks = append(launchRanks, namedByTimeouts(inner)...)
		}
	}
	return launchRanks
}

func (h *faultyProgram) closeSubgroups(launchRank int) {
	for _, m := range slices.Concat(h.groups[1:]...) {
		if m.launchRank == launchRank && m.g != nil && !m.closed {
			m.g.Abort(errors.New("recovering"))
			_ = m.g.Close() // it returns the cause of the abort
		}
	}
}

// recover replaces world, and records the members of the new group.
func (h *faultyProgram) recover(world *allreduce.Group, cause error) {
	survivors, err := h.callRecover(world, cause)
	if h.isVictim(world.Rank()) && errors.Is(err, allreduce.ErrEvicted) { // a timeout has named it during its pause
		return
	}
	if !assert.NoError(h.t, err, "recovery of rank %d after: %v", world.Rank(), cause) {
		return
	}

	assert.NoError(h.t, survivors.Barrier(h.t.Context()))
	launchRanks := launchRanksOf(survivors)
	assert.NoError(h.t, survivors.Close())

	h.mu.Lock()
	defer h.mu.Unlock()
	h.recovered = append(h.recovered, world.Rank())
	h.survivors = append(h.survivors, launchRanks)
}

// callRecover returns the group that follows world.
func (h *faultyProgram) callRecover(world *allreduce.Group, cause error) (*allreduce.Group, error) {
	// No call fails when a loop over TryProbe reaches its deadline, so the program has to say that this is a timeout.
	if errors.Is(cause, errNoMessage) {
		cause = fmt.Errorf("%w: %w", allreduce.ErrTimeout, cause)
	}
	if !h.usesDeadlines || errors.Is(cause, allreduce.ErrTimeout) {
		h.recoveryHasLimit.Store(true)
	}

	// The tickers of a group keep synctest from detecting a recovery that never ends, so each call has a deadline.
	recoverFrom := func(cause error) (*allreduce.Group, error) {
		ctx, cancel := context.WithTimeout(h.t.Context(), 20*h.limit)
		defer cancel()
		return world.Recover(ctx, cause)
	}
	next, err := recoverFrom(cause)

	// All ranks whose deadlines have expired may have closed the world already, and have timed out in a subgroup. The
	// others then only see an abort. Recover rightly waits for the victims until its own deadline, which is a timeout.
	if errors.Is(err, allreduce.ErrTimeout) && !h.recoveryHasLimit.Load() {
		return recoverFrom(allreduce.ErrTimeout)
	}
	return next, err
}
