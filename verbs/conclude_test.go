//go:build linux && cgo

package verbs

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
)

// stubConn is a control connection of which only the end matters.
type stubConn struct{ transport.Conn }

func (stubConn) Close() error { return nil }

// TestLostAck: the fastest rank closes when it has all data, and its last acknowledgements may be lost. What the device has sent has
// ended well then; what it had not sent yet has not, and if the peer is lost, nothing has. It takes no device.
func TestLostAck(t *testing.T) {
	for _, cause := range []error{transport.ErrPeerClosed, transport.ErrPeerLost} {
		c := &conn{t: &Transport{}, control: stubConn{}, posted: 2}
		for i := range 3 {
			*c.sends.at(i) = pending{Request: transport.Request{ID: uint64(i)}}
			c.sends.n++
		}
		c.fail("use", cause)
		var done [4]transport.Completion
		require.Equal(t, 3, c.t.done.Take(done[:]))
		for i, d := range done[:3] {
			assert.EqualValues(t, i, d.ID)
			if cause == transport.ErrPeerClosed && i < 2 {
				assert.NoError(t, d.Err)
			} else {
				assert.ErrorIs(t, d.Err, cause)
			}
		}
	}
}
