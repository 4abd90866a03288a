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
		{10 * time.Second, 25, 100, "30s left"},
		{time.Minute, 1, 121, "2h0m0s left"},
		{time.Minute, 1000, 1001, "1s left"},
		{2100 * time.Millisecond, 1 << 50, 1 << 51, "2s left"},
	} {
		assert.Equal(t, c.want, timeLeft(c.elapsed, c.done, c.total))
	}
}
