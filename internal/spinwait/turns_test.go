package spinwait

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// waits makes n waits, each of up to three yields that take so long. It returns how many looked.
func waits(t *Turns, n int, took time.Duration) (looked int) {
	for range n {
		if t.Begin() {
			looked++
			for i := 0; i < 3 && t.judge(took, false); i++ {
			}
		}
		t.End()
	}
	return looked
}

func TestVainYields(t *testing.T) {
	alone := Turns{For: time.Hour, Vain: 3}
	w := Turns{For: time.Hour, Vain: 3, Crowded: true}
	vain := func() (yields int) { // in one wait, before it sleeps
		w.Begin()
		defer w.End()
		for again := true; again; yields++ {
			again = w.judge(0, false)
		}
		return yields
	}
	assert.Equal(t, 3, vain())
	assert.Equal(t, 1, vain(), "after a wait whose yields were in vain")
	assert.True(t, w.judge(slice, false), "somebody ran")
	assert.Equal(t, 3, vain(), "after a yield that was not")
	assert.True(t, w.judge(0, true), "goroutines ran")
	w.For = 0
	assert.False(t, w.judge(slice, false), "it has looked for long enough")
	for range 10 {
		assert.True(t, alone.judge(0, false), "with a processor for each rank a rank looks on")
	}
}

// TestLostSlices: after a slice that was lost, waits sleep at once; more of them after each further loss, and again
// few after a time without.
func TestLostSlices(t *testing.T) {
	w := Turns{For: time.Hour, Vain: 3, Crowded: true}
	assert.Equal(t, 10, waits(&w, 10, 0), "nothing is lost")
	for skip := skipMin; skip < skipMax; skip *= 2 {
		assert.Equal(t, 1, waits(&w, skip+1, 2*slice), "the first loses a slice")
		w.next++ // which the next wait takes back
	}
	waits(&w, skipMax+1, 2*slice)
	assert.LessOrEqual(t, w.skip, skipMax)
	waits(&w, 3*skipMax, 0)
	assert.Equal(t, 1, waits(&w, skipMin+1, 2*slice))
	assert.Equal(t, 1, waits(&w, 1, 0))
}

// TestShared: a rank that has no processor for itself although there is one for each says so.
func TestShared(t *testing.T) {
	said := 0
	w := Turns{For: time.Hour, Vain: 3, Shared: func() { said++ }}
	w.judge(0, false)
	assert.Zero(t, said, "nobody ran")
	w.judge(turn()+time.Microsecond, false)
	assert.Equal(t, 1, said)
}

func TestGiveWay(t *testing.T) {
	w := Turns{For: 100 * time.Microsecond, Vain: 1 << 30}
	start := time.Now()
	for again := w.Begin(); again; again = w.GiveWay() {
	}
	w.End()
	assert.GreaterOrEqual(t, time.Since(start), w.For)
	assert.Zero(t, looking.Load())
}
