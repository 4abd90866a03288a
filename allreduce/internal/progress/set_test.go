package progress

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/transport"
)

// A scheduler counts its handoffs.
type scheduler struct {
	Tracker
	handoffs    int
	polls       int
	needsDriver bool // the result of Poll
	keepUp      int  // the number of further calls of TakeCallerProgress that return true
}

func newScheduler(p *Set) *scheduler {
	s := new(scheduler)
	s.Init(nil, p, s)
	return s
}

func (s *scheduler) DriveInBackground() { s.handoffs++ }

func (s *scheduler) Poll(bool) bool {
	s.polls++
	return s.needsDriver
}

func (s *scheduler) TakeCallerProgress() bool {
	s.keepUp--
	return s.keepUp >= 0
}

func (s *scheduler) locked(f func()) {
	s.Lock()
	defer s.Unlock()
	f()
}

// handoffsAfter lets d pass, and returns the number of handoffs so far.
func (s *scheduler) handoffsAfter(d time.Duration) (n int) {
	<-time.After(d)
	synctest.Wait()
	s.locked(func() { n = s.handoffs })
	return n
}

// withScheduler runs test in virtual time.
func withScheduler(t *testing.T, test func(t *testing.T, p *Set, s *scheduler)) {
	synctest.Test(t, func(t *testing.T) {
		p := NewSet(HandoffDelay)
		test(t, p, newScheduler(p))
	})
}

func TestTimerHandsOffWithoutWaiter(t *testing.T) {
	withScheduler(t, func(t *testing.T, _ *Set, s *scheduler) {
		s.locked(s.NeedDriver)
		assert.Equal(t, 0, s.handoffsAfter(HandoffDelay-1))
		assert.Equal(t, 1, s.handoffsAfter(1))
		assert.Equal(t, 1, s.handoffsAfter(time.Hour))
	})
}

func TestWaiterHandsOffInEitherOrder(t *testing.T) {
	withScheduler(t, func(t *testing.T, p *Set, s *scheduler) {
		s.keepUp = 5
		s.locked(s.NeedDriver)
		p.BeginWait()
		assert.Equal(t, 1, s.handoffsAfter(0))

		s.locked(s.NeedDriver)
		assert.Equal(t, 2, s.handoffsAfter(0))
		assert.Negative(t, s.keepUp, "the handoff has not waited for the callers to stop")

		p.EndWait()
		s.locked(s.NeedDriver)
		assert.Equal(t, 2, s.handoffsAfter(0))
		p.Poll()
		assert.Equal(t, 2, s.handoffsAfter(0))
		assert.Equal(t, 1, s.polls)

		s.needsDriver = true
		p.Poll()
		assert.Equal(t, 3, s.handoffsAfter(0))
	})
}

// A waiting caller polls an unattended scheduler for a limited time, and hands it off only before it blocks.
func TestWaitPollsBeforeHandoff(t *testing.T) {
	withScheduler(t, func(t *testing.T, p *Set, s *scheduler) {
		spinner := NewSpinner(transport.Host{})
		w := p.NewWait(&spinner)
		defer w.End()
		assert.False(t, w.Spin(), "without other work")

		s.locked(s.NeedDriver)
		s.locked(func() { assert.True(t, w.Spin()) })
		assert.Zero(t, s.polls, "while its lock is taken")

		for w.Spin() {
			assert.Equal(t, 0, s.handoffsAfter(0))
		}
		assert.Positive(t, s.polls)
		assert.True(t, w.Begin())
		assert.Equal(t, 1, s.handoffsAfter(0))
	})
}

func TestCallerPreventsHandoff(t *testing.T) {
	withScheduler(t, func(t *testing.T, p *Set, s *scheduler) {
		s.locked(s.NeedDriver)
		s.locked(s.HaveDriver)
		p.BeginWait()
		assert.Equal(t, 0, s.handoffsAfter(time.Hour))
		assert.False(t, p.timerSet.Load(), "an idle process has a timer")
	})
}

func TestCallersPostponeTimer(t *testing.T) {
	withScheduler(t, func(t *testing.T, _ *Set, s *scheduler) {
		s.keepUp = 3
		s.locked(s.NeedDriver)
		assert.Equal(t, 0, s.handoffsAfter(4*HandoffDelay-1))
		assert.Equal(t, 1, s.handoffsAfter(1))
	})
}

func TestStopAffectsOnlyItsTracker(t *testing.T) {
	withScheduler(t, func(t *testing.T, p *Set, s *scheduler) {
		other := newScheduler(p)
		other.locked(other.NeedDriver)
		s.locked(s.NeedDriver)
		s.locked(s.Stop)
		s.locked(s.NeedDriver)

		assert.Equal(t, 0, s.handoffsAfter(time.Hour))
		assert.Equal(t, 1, other.handoffsAfter(0))
		assert.Zero(t, p.unattended.Load())
		assert.Len(t, *p.trackers.Load(), 1)
	})
}

// TestNoHandoffIsLost lets work and a waiter appear at the same time.
func TestNoHandoffIsLost(t *testing.T) {
	withScheduler(t, func(t *testing.T, p *Set, s *scheduler) {
		for round := 1; round <= 2000 && !t.Failed(); round++ {
			var both sync.WaitGroup
			both.Go(func() { p.BeginWait() })
			both.Go(func() { s.locked(s.NeedDriver) })
			both.Wait()

			assert.Equal(t, round, s.handoffsAfter(0))
			p.EndWait()
		}
	})
}
