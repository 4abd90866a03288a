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
			for range 3 {
				if again := s.recordYield(yieldTime, false); !again {
					break
				}
			}
		}
		s.End()
	}
	return spun
}

// countIdleYields runs a wait in which all yields are idle, and returns their number.
func countIdleYields(s *Spinner) int {
	s.Begin()
	defer s.End()
	for yields := 1; ; yields++ {
		if again := s.recordYield(0, false); !again {
			return yields
		}
	}
}

func TestIdleYields(t *testing.T) {
	s := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	assert.Equal(t, 3, countIdleYields(&s))
	assert.Equal(t, 1, countIdleYields(&s), "after a wait that was ended by idle yields")

	assert.True(t, s.recordYield(timeSlice, false), "another process ran")
	assert.Equal(t, 3, countIdleYields(&s), "after an effective yield")
	assert.True(t, s.recordYield(0, true), "goroutines ran")

	s.MaxSpin = 0
	assert.False(t, s.recordYield(timeSlice, false), "MaxSpin has elapsed")

	dedicated := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3}
	inOneGroup := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true, YieldSuffices: true}
	for range 10 {
		assert.True(t, inOneGroup.recordYield(0, false), "a rank that cannot starve a peer keeps spinning")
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

	// After enough waits without a loss, the next loss skips only skipMin waits again.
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
	again := s.Begin()
	for again {
		again = s.Yield()
	}
	s.End()
	assert.GreaterOrEqual(t, time.Since(start), s.MaxSpin)
	assert.Zero(t, spinning.Load())
}
