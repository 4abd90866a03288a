package spinwait

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// simulateWaits makes n waits, each of up to three yields that take so long. It returns how many looked.
func simulateWaits(t *Spinner, n int, took time.Duration) (spun int) {
	for range n {
		if t.Begin() {
			spun++
			for i := 0; i < 3 && t.recordYield(took, false); i++ {
			}
		}
		t.End()
	}
	return spun
}

func TestIdleYields(t *testing.T) {
	dedicated := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3}
	w := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	idleYields := func() (yields int) { // in one wait, before it sleeps
		w.Begin()
		defer w.End()
		for again := true; again; yields++ {
			again = w.recordYield(0, false)
		}
		return yields
	}
	assert.Equal(t, 3, idleYields())
	assert.Equal(t, 1, idleYields(), "after a wait whose yields were in vain")
	assert.True(t, w.recordYield(timeSlice, false), "somebody ran")
	assert.Equal(t, 3, idleYields(), "after a yield that was not")
	assert.True(t, w.recordYield(0, true), "goroutines ran")
	w.MaxSpin = 0
	assert.False(t, w.recordYield(timeSlice, false), "it has looked for long enough")
	for range 10 {
		assert.True(t, dedicated.recordYield(0, false), "with a processor for each rank a rank looks on")
	}
}

// TestBackoff: after a slice that was lost, waits sleep at once; more of them after each further loss, and again
// few after a time without.
func TestBackoff(t *testing.T) {
	w := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, Oversubscribed: true}
	assert.Equal(t, 10, simulateWaits(&w, 10, 0), "nothing is lost")
	for skip := skipMin; skip < skipMax; skip *= 2 {
		assert.Equal(t, 1, simulateWaits(&w, skip+1, 2*timeSlice), "the first loses a slice")
		w.backoff++ // which the next wait takes back
	}
	simulateWaits(&w, skipMax+1, 2*timeSlice)
	assert.LessOrEqual(t, w.skip, skipMax)
	simulateWaits(&w, 3*skipMax, 0)
	assert.Equal(t, 1, simulateWaits(&w, skipMin+1, 2*timeSlice))
	assert.Equal(t, 1, simulateWaits(&w, 1, 0))
}

// TestOnContention: a rank that has no processor for itself although there is one for each says so.
func TestOnContention(t *testing.T) {
	calls := 0
	w := Spinner{MaxSpin: time.Hour, MaxIdleYields: 3, OnContention: func() { calls++ }}
	w.recordYield(0, false)
	assert.Zero(t, calls, "nobody ran")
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
