//go:build linux && cgo

package verbs

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
)

// stubConn is a control connection that implements only Close.
type stubConn struct{ transport.Conn }

func (stubConn) Close() error { return nil }

// TestLostAck covers a peer that closes as soon as it has all data, so that its final ACKs may be
// lost. After a graceful close, sends already posted to the QP succeed and the rest fail. If the
// peer is lost, all fail. The test needs no RDMA device.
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
