package spinwait

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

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

// TestPauseLength checks that the pause doubles while time slices are lost in close succession.
func TestPauseLength(t *testing.T) {
	const lost = 2 * timeSlice
	s := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	loseAfter := func(spun time.Duration) (pause time.Duration) {
		s.last = s.resume + spun + lost // the end of the yield
		assert.False(t, s.recordYield(lost, false), "a loss ends the wait")
		return s.resume - s.last
	}

	for want := minPause; want <= maxPause; want *= 2 {
		assert.Equal(t, want, loseAfter(lost))
	}
	assert.Equal(t, maxPause, loseAfter(0))
	assert.Equal(t, minPause, loseAfter(isolatedLoss*lost), "after an isolated loss")
}

// TestPauseEnds checks that time ends a pause, and that waits do not.
func TestPauseEnds(t *testing.T) {
	s := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	spins := func() bool {
		defer s.End()
		return s.Begin()
	}

	s.last = now() + time.Hour // so that the pause outlasts the test
	s.recordYield(2*timeSlice, false)
	for range 10_000 {
		if !assert.False(t, spins(), "during the pause") {
			break
		}
	}

	s.resume = now()
	assert.True(t, spins(), "after the pause")
	assert.False(t, s.untimed, "a further loss must be noticed at once")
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
