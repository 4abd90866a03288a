package verbs

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// A QP retransmits for the whole peer timeout, but a long one does not prolong the stall after a lost packet.
func TestAckTimeout(t *testing.T) {
	for _, c := range []struct {
		peerTimeout time.Duration
		stall       time.Duration // after one lost packet
		outlasts    bool          // the last retransmission follows the peer timeout
	}{
		{time.Second, 268 * time.Millisecond, true},
		{10 * time.Second, 2147 * time.Millisecond, true},
		{25 * time.Second, 4295 * time.Millisecond, true},
		{26 * time.Second, 4295 * time.Millisecond, false},
		{10 * time.Minute, 4295 * time.Millisecond, false},
	} {
		interval := ackTimeoutUnit << ackTimeout(c.peerTimeout)
		assert.Equal(t, c.stall, interval.Round(time.Millisecond), c.peerTimeout)
		assert.Equal(t, c.outlasts, retryCount*interval >= c.peerTimeout, c.peerTimeout)
		assert.Equal(t, min(c.peerTimeout, retryCount*interval), longestOutage(c.peerTimeout), c.peerTimeout)
	}
}
