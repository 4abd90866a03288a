//go:build unix

package stream

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestSpinBudget checks that a rank hardly spins during a slow bulk transfer, and always otherwise.
func TestSpinBudget(t *testing.T) {
	var b spinBudget
	// spinShare returns the fraction of the time spent spinning for messages that arrive gap apart.
	spinShare := func(size int, gap time.Duration) float64 {
		const messages = 1000
		var total time.Duration
		for range messages {
			spun := min(gap, b.left())
			total += spun
			b.spend(spun)
			b.earn(size)
		}
		return float64(total) / float64(messages*gap)
	}

	assert.Less(t, spinShare(256<<10, 2*time.Millisecond), 0.05, "1 Gbit/s")
	assert.Less(t, spinShare(32<<10, 250*time.Microsecond), 0.05, "1 Gbit/s in short messages")
	assert.Greater(t, spinShare(256<<10, 50*time.Microsecond), 0.99, "40 Gbit/s")
	assert.Greater(t, spinShare(64, 500*time.Microsecond), 0.99, "small messages")
}
