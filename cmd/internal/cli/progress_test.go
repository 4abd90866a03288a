package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestTimeLeft(t *testing.T) {
	for _, c := range []struct {
		elapsed     time.Duration
		done, total int64
		want        string
	}{
		{elapsed: 10 * time.Second, done: 25, total: 100, want: "30s left"},
		{elapsed: time.Minute, done: 1, total: 121, want: "2h0m0s left"},
		{elapsed: time.Minute, done: 1000, total: 1001, want: "1s left"},                   // never "0s left"
		{elapsed: 2100 * time.Millisecond, done: 1 << 50, total: 1 << 51, want: "2s left"}, // would overflow an int64
	} {
		assert.Equal(t, c.want, timeLeft(c.elapsed, c.done, c.total))
	}
}
