package spinwait

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// simulateWaits runs n waits with up to three yields of the given duration, and returns how many of
// the waits spun.
func simulateWaits(t *Spinner, n int, yieldTime time.Duration) (spun int) {
	for range n {
		if t.Begin() {
			spun++
			for i := 0; i < 3 && t.recordYield(yieldTime, false); i++ {
			}
		}
		t.End()
	}
	return spun
}

func TestIdleYields(t *testing.T) {
	dedicated := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3}
	w := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	idleYields := func() (yields int) { // counts the yields of one wait
		w.Begin()
		defer w.End()
		for again := true; again; yields++ {
			again = w.recordYield(0, false)
		}
		return yields
	}
	assert.Equal(t, 3, idleYields())
	assert.Equal(t, 1, idleYields(), "after a wait that was ended by idle yields")
	assert.True(t, w.recordYield(timeSlice, false), "another process ran")
	assert.Equal(t, 3, idleYields(), "after an effective yield")
	assert.True(t, w.recordYield(0, true), "goroutines ran")
	w.MaxSpin = 0
	assert.False(t, w.recordYield(timeSlice, false), "MaxSpin has elapsed")
	for range 10 {
		assert.True(t, dedicated.recordYield(0, false), "a rank with its own CPU keeps spinning")
	}
}

// TestBackoff checks that the number of skipped waits doubles with each lost time slice and decays
// afterward.
func TestBackoff(t *testing.T) {
	w := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	assert.Equal(t, 10, simulateWaits(&w, 10, 0), "no time slice lost")
	for skip := skipMin; skip < skipMax; skip *= 2 {
		assert.Equal(t, 1, simulateWaits(&w, skip+1, 2*timeSlice), "only the wait that loses the time slice spins")
		w.backoff++ // cancel the decay in the next Begin
	}
	simulateWaits(&w, skipMax+1, 2*timeSlice)
	assert.LessOrEqual(t, w.skip, skipMax)
	simulateWaits(&w, 3*skipMax, 0)
	assert.Equal(t, 1, simulateWaits(&w, skipMin+1, 2*timeSlice))
	assert.Equal(t, 1, simulateWaits(&w, 1, 0))
}

func TestOnContention(t *testing.T) {
	calls := 0
	w := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, OnContention: func() { calls++ }}
	w.recordYield(0, false)
	assert.Zero(t, calls, "after an idle yield")
	w.recordYield(switchThreshold()+time.Microsecond, false)
	assert.Equal(t, 1, calls)
}

func TestYield(t *testing.T) {
	w := Spinner{MaxSpin: 100 * time.Microsecond, MaxIdleYields: 1 << 30}
	start := time.Now()
	for again := w.Begin(); again; again = w.Yield() {
	}
	w.End()
	assert.GreaterOrEqual(t, time.Since(start), w.MaxSpin)
	assert.Zero(t, spinning.Load())
}
