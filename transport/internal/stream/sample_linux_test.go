package stream

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/balance"
)

// TestSamplesResumeAfterStall has a peer that acknowledges nothing for a second, as a rank does that is late for a call.
// Without further samples, the connection would never find out that it needs more sockets.
func TestSamplesResumeAfterStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 2 * balance.MinPiece

		tr, c, peerFD := socketPair(t)
		defer unix.Close(peerFD)
		defer tr.Close()

		var unacknowledged, samples atomic.Int64
		c.remote = true
		tr.cfg.Path = func(int) balance.Path { return balance.Path{RoundTrip: time.Millisecond} }
		tr.cfg.Backlog = func(int) int {
			samples.Add(1)
			return int(unacknowledged.Load())
		}

		region, err := tr.Register(mem.Bytes(make([]byte, size)))
		require.NoError(t, err)
		sendAndSleep := func() {
			require.NoError(t, c.PostSend(transport.Request{Region: region, Len: size}))
			completed, err := tr.Poll(make([]transport.Completion, 1))
			require.NoError(t, err)
			require.Equal(t, 1, completed, "the kernel has not taken the message")
			time.Sleep(time.Second)
		}

		unacknowledged.Store(size)
		sendAndSleep()

		samples.Store(0)
		time.Sleep(time.Minute)
		require.Zero(t, samples.Load(), "samples of a stalled connection")

		unacknowledged.Store(2 * size)
		sendAndSleep()
		assert.EqualValues(t, 1, samples.Load(), "samples after a message that the peer does not read either")

		unacknowledged.Store(0)
		sendAndSleep()

		tr.mu.Lock()
		defer tr.mu.Unlock()
		assert.False(t, c.dispatch.balancer.Stalled())
		assert.False(t, c.dispatch.balancer.Measuring(), "the balancer still keeps a record of each message")
	})
}
