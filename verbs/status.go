//go:build linux && cgo

package verbs

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/transport"
)

// Values of enum ibv_wc_status.
const (
	statusSuccess              = 0
	statusLocalLength          = 1
	statusLocalProtection      = 4
	statusFlushed              = 5
	statusRemoteInvalidRequest = 9
	statusRemoteAccess         = 10
	statusRemoteOperation      = 11
	statusRetryExceeded        = 12
	statusRNRRetryExceeded     = 13 // RNR: receiver not ready
)

// acsHint completes the hints for the errors that a NIC reports if its DMA to a GPU is blocked.
const acsHint = "; for GPU memory, check PCIe ACS and the IOMMU with ringo doctor, or set RINGO_NET_GDR_LEVEL=LOC"

// statusHints holds the likely cause of each error status, other than statusRetryExceeded.
var statusHints = map[uint32]string{
	statusLocalLength:          "message exceeds the receive buffer; the ranks may run different versions",
	statusLocalProtection:      "the NIC was denied access to a local buffer" + acsHint,
	statusFlushed:              "the QP has failed, probably on a write from the peer, whose error has the cause",
	statusRemoteInvalidRequest: "the peer rejected a request; the ranks may run different versions",
	statusRemoteAccess:         "the peer's NIC was denied access to the advertised buffer" + acsHint,
	statusRemoteOperation:      "the peer's NIC failed" + acsHint,
	statusRNRRetryExceeded:     "the peer did not post a receive buffer in time",
}

// explainSilence returns the likely causes if a peer does not respond on the port p.
func explainSilence(p topo.Port) string {
	const peerIsDown = "the peer did not respond: its process or host is down, "
	if p.Ethernet {
		return peerIsDown + "RoCE is blocked between the two addresses, " +
			"or the network drops packets (check flow control on the switches)"
	}
	return peerIsDown + fmt.Sprintf("or the two ports cannot talk in the InfiniBand partition at index %d "+
		"(set RINGO_IB_PKEY to the index of a partition of which both are full members)", p.PKeyIndex)
}

// handleErrorWC fails the connection after a work completion with an error status.
func (c *conn) handleErrorWC(wc *ibv.WC) {
	if errors.Is(c.deferredErr, transport.ErrPeerClosed) {
		c.fail("use", c.deferredErr) // the peer's graceful close explains the error
		return
	}

	if wc.Status != statusFlushed {
		c.fail("use", c.errorOf(wc))
		return
	}

	// When a WR fails, the QP flushes all its other WRs, and their status does not say why. The send and
	// receive queues complete in any order, so the WC of the failed WR may still be in the CQ. Defer this
	// error, so that the real cause can take its place.
	if c.deferredErr == nil {
		c.deferredErr = c.errorOf(wc)
	}
	c.t.draining = true
}

// errorOf returns the connection's error for a failed work completion.
func (c *conn) errorOf(wc *ibv.WC) error {
	return fmt.Errorf("%w: %w on QP %d of %v: %s", transport.ErrPeerLost, statusError(wc), wc.QPNum, c.rail.port, c.explain(wc.Status))
}

func statusError(wc *ibv.WC) error {
	return fmt.Errorf("%s (status %d, vendor error %#x)", ibv.StatusText(wc.Status), wc.Status, wc.VendorErr)
}

// explain returns the likely cause of an error status and its fix.
func (c *conn) explain(status uint32) string {
	hint := cmp.Or(statusHints[status], "check the kernel log")
	if status == statusRetryExceeded {
		hint = explainSilence(c.rail.port)
	}

	attr, err := c.rail.device.QueryPort(c.rail.port.Number)
	if err == nil && !attr.Active {
		return hint + "; the port is down: check the cable and the switch"
	}

	mayCrossRails := len(c.t.ports) > 1 && c.t.cfg.CrossNIC != topo.CrossNICNever
	if status == statusRetryExceeded && mayCrossRails {
		return hint + "; if the rails are not connected to each other, set RINGO_CROSS_NIC=0"
	}
	return hint
}
