//go:build linux && cgo

package verbs

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/transport"
)

// A watchdog detects QPs that neither complete their WRs nor report an error. Two other mechanisms do not
// suffice. The group's heartbeats do not pass through the QP, so they continue if only RDMA is broken. The
// QP's retry limit depends on the device to enforce it, and can take more than twice the peer timeout.
//
// While any connection awaits an ACK, the watchdog checks it checksPerTimeout times per peer timeout. With a
// timeout of 10 s, that is every 1.25 s. At the second check without a completion, it posts a probe. If still
// nothing has completed 11.25 s after the first check, it fails the connection. Its states are:
//
//	       postWRs           timer
//	idle -----------> armed -------> due
//	 ^                  ^             | progress calls checkSendQueues
//	 |                  +-------------+ a connection still awaits an ACK
//	 +--------------------------------+ none does
//
// The timer's goroutine only sets due and wakes up the transport's owner, which makes the checks. The
// other fields are guarded by verbsTransport.mu.
type watchdog struct {
	timer *time.Timer
	armed bool // stays set while due
	due   atomic.Bool
}

const (
	// checksPerTimeout is the number of checks per peer timeout. Counting checks instead of reading the
	// clock excludes the time for which this process was suspended.
	checksPerTimeout = 8
	// checksBeforeProbe is the number of checks without a completion after which a QP is probed.
	checksBeforeProbe = 2
	// maxTimePerByte extends the timeout for a large message, which shows no progress until it completes.
	maxTimePerByte = time.Microsecond
)

func (w *watchdog) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}

// armWatchdog schedules a call of checkSendQueues, unless one is pending.
func (t *verbsTransport) armWatchdog() {
	w := &t.watchdog
	interval := t.id.PeerTimeout / checksPerTimeout
	if w.armed || interval <= 0 {
		return
	}
	w.armed = true

	if w.timer != nil {
		w.timer.Reset(interval)
		return
	}
	w.timer = time.AfterFunc(interval, func() {
		w.due.Store(true)
		t.control.Wake()
	})
}

// checkSendQueues checks the connections that await an ACK. The CQs must be drained.
func (t *verbsTransport) checkSendQueues() {
	t.watchdog.due.Store(false)
	t.watchdog.armed = false

	for _, c := range t.conns {
		if c.awaitsAck() {
			c.checkSendQueue()
			t.armWatchdog()
		} else {
			c.idleChecks = 0
		}
	}
}

// awaitsAck reports whether requests may depend on WRs that the peer's NIC has not acknowledged. If all
// WRs are acknowledged, the QP works, and the requests wait only for the peer's process.
func (c *conn) awaitsAck() bool {
	hasStartedRequests := c.posted > 0 || c.advertised > 0
	hasUnconfirmedWRs := c.signaled > 0 || c.unsignaled > 0
	return c.established && hasStartedRequests && hasUnconfirmedWRs
}

// checkSendQueue makes one check of a connection that awaits an ACK. If no WR has completed for
// checksBeforeProbe checks, it probes the QP. If none has for 9/8 of the peer timeout, plus an allowance for
// the size of the oldest send, it fails the connection.
func (c *conn) checkSendQueue() {
	peerTimeout := c.t.id.PeerTimeout
	idle := time.Duration(c.idleChecks) * peerTimeout / checksPerTimeout // since the first idle check
	c.idleChecks++

	// Wait a little longer than the peer timeout. If the peer's whole host has failed, the group's failure
	// detector should report that first.
	limit := peerTimeout + peerTimeout/8
	if c.posted > 0 {
		limit += time.Duration(c.sends.At(0).Len) * maxTimePerByte
	}
	if idle >= limit {
		c.fail("use", fmt.Errorf("%w: QP %d of %v has completed no request for %v: %s", transport.ErrPeerLost,
			c.qp.Number, c.rail.port, idle, c.explain(statusRetryExceeded)))
		return
	}

	if c.idleChecks >= checksBeforeProbe && !c.probing {
		c.probe()
	}
}

// probe posts an empty, signaled RDMA write, which the peer's NIC acknowledges even if its process is busy.
//
// A connection that has only sent unsignaled credits gets no completion even if the QP works. The probe's
// completion confirms those credits too, so that the watchdog does not fail a receive that is merely waiting
// for a slow sender.
func (c *conn) probe() {
	c.probing = true
	c.countSignaledWR()
	c.wrs[0] = ibv.WR{ID: c.issueWR(wrProbe), Signaled: true}
	c.postWRs(1)
}
