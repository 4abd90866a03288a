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

// largeMessage is the size of a message that the balancer measures.
const largeMessage = 2 * balance.MinPiece

// A sampledConn is a connection to another host, whose kernel reports the backlog that the test sets.
type sampledConn struct {
	*conn
	backlog atomic.Int64
	samples atomic.Int64
}

func newSampledConn(t *testing.T) *sampledConn {
	tr, conn, peerFD := socketPair(t)
	t.Cleanup(func() {
		tr.Close()
		unix.Close(peerFD)
	})

	c := &sampledConn{conn: conn}
	c.remote = true
	tr.cfg.Path = func(int) balance.Path { return balance.Path{RoundTrip: time.Millisecond} }
	tr.cfg.Backlog = func(int) int {
		c.samples.Add(1)
		return int(c.backlog.Load())
	}
	return c
}

// sendAndWait sends a message, and returns the number of samples in the following second.
func (c *sampledConn) sendAndWait(t *testing.T, size int) int {
	region, err := c.t.Register(mem.Bytes(make([]byte, size)))
	require.NoError(t, err)

	c.samples.Store(0)
	require.NoError(t, c.PostSend(transport.Request{Region: region, Len: size}))
	completed, err := c.t.Poll(make([]transport.Completion, 1))
	require.NoError(t, err)
	require.Equal(t, 1, completed, "the kernel has not taken the message")

	time.Sleep(time.Second) //nolint:forbidigo // the clock is virtual
	return int(c.samples.Load())
}

// TestSamplesResumeAfterStall has a peer that acknowledges nothing for a while, as a rank does that is late for a call.
// Without further samples, the connection would never find out that it needs more sockets.
func TestSamplesResumeAfterStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSampledConn(t)

		c.backlog.Store(largeMessage)
		samples := c.sendAndWait(t, largeMessage)
		time.Sleep(time.Minute) //nolint:forbidigo // the clock is virtual
		require.EqualValues(t, samples, c.samples.Load(), "the samples have not paused")

		c.backlog.Store(2 * largeMessage)
		assert.Equal(t, 1, c.sendAndWait(t, largeMessage), "samples while the peer still does not read")

		c.backlog.Store(largeMessage)
		assert.Greater(t, c.sendAndWait(t, largeMessage), 1, "samples after the peer has read the first two messages")
	})
}

func TestSendBufferGrowsWithoutLargeMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSampledConn(t)
		c.sendAndWait(t, largeMessage)

		// Pretend that the buffer was shrunk after an overflow, which the balancer has forgotten by now.
		var sizes []int
		c.t.mu.Lock()
		c.first.sendBuffer = 24 << 10
		c.t.cfg.SetSendBuffer = func(_, bytes int) { sizes = append(sizes, bytes) }
		c.t.mu.Unlock()

		c.sendAndWait(t, 64)
		assert.Equal(t, []int{0}, sizes)
	})
}
