package spinwait

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// simulateWaits runs n waits with up to three yields of the given duration, and returns how many of
// the waits spun.
func simulateWaits(s *Spinner, n int, yieldTime time.Duration) (spun int) {
	for range n {
		if s.Begin() {
			spun++
			for i := 0; i < 3 && s.recordYield(yieldTime, false); i++ {
			}
		}
		s.End()
	}
	return spun
}

func TestIdleYields(t *testing.T) {
	dedicated := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3}
	s := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	idleYields := func() (yields int) { // counts the yields of one wait
		s.Begin()
		defer s.End()
		for again := true; again; yields++ {
			again = s.recordYield(0, false)
		}
		return yields
	}
	assert.Equal(t, 3, idleYields())
	assert.Equal(t, 1, idleYields(), "after a wait that was ended by idle yields")
	assert.True(t, s.recordYield(timeSlice, false), "another process ran")
	assert.Equal(t, 3, idleYields(), "after an effective yield")
	assert.True(t, s.recordYield(0, true), "goroutines ran")
	s.MaxSpin = 0
	assert.False(t, s.recordYield(timeSlice, false), "MaxSpin has elapsed")
	for range 10 {
		assert.True(t, dedicated.recordYield(0, false), "a rank with its own CPU keeps spinning")
	}
}

// TestBackoff checks that the number of skipped waits doubles with each lost time slice and decays
// afterward.
func TestBackoff(t *testing.T) {
	s := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	assert.Equal(t, 10, simulateWaits(&s, 10, 0), "no time slice lost")
	for skip := skipMin; skip < skipMax; skip *= 2 {
		assert.Equal(t, 1, simulateWaits(&s, skip+1, 2*timeSlice), "only the wait that loses the time slice spins")
		s.backoff++ // cancel the decay in the next Begin
	}
	simulateWaits(&s, skipMax+1, 2*timeSlice)
	assert.LessOrEqual(t, s.skip, skipMax)
	simulateWaits(&s, 3*skipMax, 0)
	assert.Equal(t, 1, simulateWaits(&s, skipMin+1, 2*timeSlice))
	assert.Equal(t, 1, simulateWaits(&s, 1, 0))
}

func TestOnContention(t *testing.T) {
	calls := 0
	s := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, OnContention: func() { calls++ }}
	s.recordYield(0, false)
	assert.Zero(t, calls, "after an idle yield")
	s.recordYield(switchThreshold()+time.Microsecond, false)
	assert.Equal(t, 1, calls)
}

func TestYield(t *testing.T) {
	s := Spinner{MaxSpin: 100 * time.Microsecond, MaxIdleYields: 1 << 30}
	start := time.Now()
	for again := s.Begin(); again; again = s.Yield() {
	}
	s.End()
	assert.GreaterOrEqual(t, time.Since(start), s.MaxSpin)
	assert.Zero(t, spinning.Load())
}
