//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// statusHints maps values of enum ibv_wc_status to their likely causes.
var statusHints = map[uint32]string{
	1:  "message exceeds the receive buffer; the ranks may run different versions",
	4:  "the NIC was denied access to a local buffer",
	5:  "the QP was already in the error state",
	9:  "the peer rejected a request; the ranks may run different versions",
	10: "the peer's NIC was denied access to the advertised buffer",
	11: "the peer's NIC failed",
	12: "the peer did not respond: its process or host is down, RoCE is blocked between the two addresses, " +
		"or the network drops packets (check flow control on the switches)",
	13: "the peer did not post a receive buffer in time",
}

// handleErrorWC fails the connection after a work completion with an error status.
func (c *conn) handleErrorWC(d *ibv.WC) {
	r := c.t.rails[c.rail]
	text := fmt.Sprintf("%s (status %d, vendor error %#x) on QP %d of %v", ibv.StatusText(d.Status), d.Status, d.VendorErr, d.QPNum, r.port)
	if cause := statusHints[d.Status]; cause != "" {
		text += ": " + cause
	}
	if state, err := r.device.QueryPort(r.port.Number); err == nil && !state.Active {
		text += "; the port is down: check the cable and the switch"
	}
	err := fmt.Errorf("%w: %s", transport.ErrPeerLost, text)
	if errors.Is(c.controlErr, transport.ErrPeerClosed) {
		err = c.controlErr // the peer's graceful close explains the error
	}
	c.fail("use", err)
}
