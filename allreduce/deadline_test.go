package allreduce

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestWatchdogPoll checks that a collective expires only after the watchdog has observed it for the
// whole timeout, and that the warning repeats when the time doubles.
func TestWatchdogPoll(t *testing.T) {
	w := watchdog{timeout: 10 * time.Hour, warnAfter: time.Hour}
	poll := func(seq uint64, elapsed time.Duration) (warn, expired bool) {
		w.since = w.since.Add(-elapsed)
		_, warn, expired = w.poll(seq)
		return warn, expired
	}
	for _, step := range []struct {
		seq           uint64
		elapsed       time.Duration
		warn, expired bool
	}{
		{seq: 0}, {seq: 0}, {seq: 5}, {seq: 5}, {seq: 6}, {seq: 0}, {seq: 6},
		{seq: 7, elapsed: 20 * time.Hour}, // started since the previous poll
		{seq: 7, elapsed: 2 * time.Hour, warn: true},
		{seq: 7, elapsed: time.Hour},
		{seq: 7, elapsed: 2 * time.Hour, warn: true},
		{seq: 7, elapsed: 6 * time.Hour, warn: true, expired: true},
		{seq: 0}, {seq: 0, elapsed: 20 * time.Hour},
	} {
		warn, expired := poll(step.seq, step.elapsed)
		assert.Equal(t, []bool{step.warn, step.expired}, []bool{warn, expired}, "%+v", step)
	}
}
