//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// The statuses of a completion for which there is more to say than their name, by the
// library's numbers.
var statusHints = map[uint32]string{
	1:  "a message was longer than its place; the ranks may run different versions",
	4:  "the device was not allowed to use the memory of a request",
	5:  "the connection had ended",
	9:  "the peer refused a request; the ranks may run different versions",
	10: "the peer's device was not allowed to use the memory that the peer had offered",
	11: "the peer's device failed",
	12: "the peer did not answer: its process or host is gone, the network does not carry RoCE between the two addresses, or it drops packets (see the switches' flow control)",
	13: "the peer had no place for a message for too long",
}

// handleErrorWC ends the connection because a request of it ended badly.
func (c *conn) handleErrorWC(d *ibv.WC) {
	r := c.t.rails[c.rail]
	text := fmt.Sprintf("%s (status %d, vendor %#x) on pair %d of %v", ibv.StatusText(d.Status), d.Status, d.VendorErr, d.QPNum, r.port)
	if cause := statusHints[d.Status]; cause != "" {
		text += ": " + cause
	}
	if state, err := r.device.QueryPort(r.port.Number); err == nil && !state.Active {
		text += "; the port is down: see its cable and switch"
	}
	err := fmt.Errorf("%w: %s", transport.ErrPeerLost, text)
	if errors.Is(c.controlErr, transport.ErrPeerClosed) {
		err = c.controlErr // who has closed on purpose does not answer
	}
	c.fail("use", err)
}
