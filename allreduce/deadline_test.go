package allreduce

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestWatchdogLooks: only a collective that has been seen for the whole timeout
// is late; one that began since the last look, or none, is not. People are told earlier, and again after twice
// the time.
func TestWatchdogLooks(t *testing.T) {
	w := watchdog{timeout: 10 * time.Hour, warnAfter: time.Hour}
	look := func(seq uint64, later time.Duration) (warn, expired bool) {
		w.since = w.since.Add(-later)
		_, warn, expired = w.poll(seq)
		return warn, expired
	}
	for _, step := range []struct {
		seq           uint64
		later         time.Duration
		warn, expired bool
	}{
		{seq: 0}, {seq: 0}, {seq: 5}, {seq: 5}, {seq: 6}, {seq: 0}, {seq: 6},
		{seq: 7, later: 20 * time.Hour}, // it began meanwhile
		{seq: 7, later: 2 * time.Hour, warn: true},
		{seq: 7, later: time.Hour},
		{seq: 7, later: 2 * time.Hour, warn: true},
		{seq: 7, later: 6 * time.Hour, warn: true, expired: true},
		{seq: 0}, {seq: 0, later: 20 * time.Hour},
	} {
		warn, expired := look(step.seq, step.later)
		assert.Equal(t, []bool{step.warn, step.expired}, []bool{warn, expired}, "%+v", step)
	}
}
