package allreduce_test

// This file makes one rank of a generated program hang. No timeout may name another rank, and the recovery of the
// fault tolerance guide must keep all the others.

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

func TestProgramsWithHangingRank(t *testing.T) {
	var timedOut, named int // programs
	forEachProgram(t, 1, func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			h := newHangingProgram(t, r)
			h.run(modeledNetwork(oneOf(r, []inproc.Config{{}, {Latency: 5 * time.Millisecond}})))

			if h.timedOut {
				timedOut++
			}
			if h.named {
				named++
			}
		})
	})

	// An error may name nobody, for example if the hanging rank seems to wait for a message. Shrink then names that rank
	// after the join timeout. That must remain the exception.
	t.Logf("an operation has timed out in %d programs, and has named the hanging rank in %d", timedOut, named)
	if timedOut >= 50 {
		assert.Greater(t, float64(named)/float64(timedOut), 0.6)
	}
}

// A hangingProgram is a generated program in which one rank stops at some step.
type hangingProgram struct {
	*generatedProgram
	t *testing.T

	victim        int // the launch rank that hangs
	hangsAt       int // the index of the first step that it does not begin
	limit         time.Duration
	usesDeadlines bool // instead of OpTimeout

	othersDone chan struct{} // closed when the other ranks have finished or recovered

	mu              sync.Mutex
	timedOut, named bool  // in an operation of any rank, as opposed to Shrink
	recovered       []int // the launch ranks that have called Shrink
	survivors       [][]int
}

func newHangingProgram(t *testing.T, r *rand.Rand) *hangingProgram {
	p := generateProgram(r, []time.Duration{time.Millisecond, 300 * time.Millisecond})
	p.recovers = true

	victim := r.IntN(len(p.threads))
	steps := slices.Concat(p.threads[victim][:]...)
	return &hangingProgram{
		generatedProgram: p,
		t:                t,
		victim:           victim,
		hangsAt:          oneOf(r, steps).index,
		limit:            p.paused + 10*time.Second, // only the victim can make a rank wait that long
		usesDeadlines:    r.IntN(2) == 0,
		othersDone:       make(chan struct{}),
	}
}

func (h *hangingProgram) run(network transport.Driver) {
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

	var others, victim sync.WaitGroup
	for rank, c := range configs {
		c.Rank = rank
		if rank == h.victim {
			victim.Go(func() { h.runRank(c) })
		} else {
			others.Go(func() { h.runRank(c) })
		}
	}
	others.Wait()
	close(h.othersDone)
	victim.Wait()

	slices.Sort(h.recovered)
	for _, survivors := range h.survivors {
		assert.Equal(t, h.recovered, survivors, "the members after Shrink")
	}
	if t.Failed() {
		t.Logf("rank %d hangs at step %d (deadlines: %v):\n%s", h.victim, h.hangsAt, h.usesDeadlines, strings.Join(h.listing, "\n"))
	}
}

// runRank runs the goroutines of one rank. The first error cancels the others, and the rank then recovers.
func (h *hangingProgram) runRank(c allreduce.Config) {
	g, err := allreduce.Join(h.t.Context(), c)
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
				if c.Rank == h.victim && step.index >= h.hangsAt {
					<-h.othersDone
					fail(errors.New("the test is over"))
				}
				if err := h.runStep(ctx, step); err != nil && c.Rank != h.victim {
					fail(err)
				}
			}
		})
	}
	threads.Wait()

	h.closeSubgroups(c.Rank)
	if cause := context.Cause(ctx); cause != nil && !world.closed && c.Rank != h.victim {
		h.recover(g, cause)
	}
}

// runStep runs step with its limit, and checks its error.
func (h *hangingProgram) runStep(ctx context.Context, step programStep) error {
	if !step.listens {
		limit := h.limit
		if !h.usesDeadlines {
			limit *= 3 // OpTimeout does not end a loop that polls
		}

		// The context must stay active, because an operation that the step has started may still be running.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		h.t.Cleanup(cancel)
	}

	err := step.run(ctx)
	if errors.Is(err, allreduce.ErrTimeout) {
		named := h.checkTimeout(step.text, err)

		h.mu.Lock()
		defer h.mu.Unlock()
		h.timedOut = true
		h.named = h.named || named
	}
	return err
}

// checkTimeout checks that no timeout within err names a healthy rank, and reports whether one names the victim.
func (h *hangingProgram) checkTimeout(call string, err error) (named bool) {
	if e, ok := err.(*allreduce.RankError); ok { //nolint:errorlint // this function unwraps err itself
		if !errors.Is(e, allreduce.ErrTimeout) || e.LaunchRank < 0 {
			return false
		}
		return assert.Equal(h.t, h.victim, e.LaunchRank, "%s: %v", call, e)
	}

	switch wrapper := err.(type) { //nolint:errorlint // likewise
	case interface{ Unwrap() error }:
		named = h.checkTimeout(call, wrapper.Unwrap())
	case interface{ Unwrap() []error }:
		for _, inner := range wrapper.Unwrap() {
			named = h.checkTimeout(call, inner) || named
		}
	}
	return named
}

func (h *hangingProgram) closeSubgroups(launchRank int) {
	for _, m := range slices.Concat(h.groups[1:]...) {
		if m.launchRank == launchRank && m.g != nil && !m.closed {
			m.g.Abort(errors.New("recovering"))
			_ = m.g.Close() // it returns the cause of the abort
		}
	}
}

// recover shrinks world as the guide says.
func (h *hangingProgram) recover(world *allreduce.Group, cause error) {
	ctx := h.t.Context()
	stuck := stragglersIn(world, cause)
	if errors.Is(cause, allreduce.ErrTimeout) && stuck == nil {
		world.Abort(cause)
	}

	survivors, err := world.Shrink(ctx, stuck...)
	if errors.Is(err, allreduce.ErrTimeout) {
		h.checkTimeout("Shrink", err)
		survivors, err = world.Shrink(ctx, stragglersIn(world, err)...)
	}
	if !assert.NoError(h.t, err, "Shrink on rank %d after: %v", world.Rank(), cause) {
		return
	}

	assert.NoError(h.t, survivors.Barrier(ctx))
	var launchRanks []int
	for _, m := range survivors.Members() {
		launchRanks = append(launchRanks, m.LaunchRank)
	}
	assert.NoError(h.t, survivors.Close())

	h.mu.Lock()
	defer h.mu.Unlock()
	h.recovered = append(h.recovered, world.Rank())
	h.survivors = append(h.survivors, launchRanks)
}

// stragglersIn returns the rank in g of the process that a timeout in any related group names, if there is one.
func stragglersIn(g *allreduce.Group, err error) []int {
	var e *allreduce.RankError
	if !errors.Is(err, allreduce.ErrTimeout) || !errors.As(err, &e) {
		return nil
	}

	for _, m := range g.Members() {
		if m.LaunchRank == e.LaunchRank {
			return []int{m.Rank}
		}
	}
	return nil
}
