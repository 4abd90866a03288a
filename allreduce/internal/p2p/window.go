package p2p

// A window is the flow control of the eager messages to and from one peer. Its counters are sums of charges,
// modulo 2³².
type window struct {
	size int // in bytes, for each direction

	charged  uint32 // of the messages that this rank has sent
	credited uint32 // of those that the peer has reported as matched

	used     uint32 // of the messages that have arrived
	matched  uint32 // of those that receives have matched
	reported uint32 // of those that the peer knows to be matched
}

// credit returns the charge that this rank may still send.
func (w *window) credit() int { return w.size - int(w.charged-w.credited) }

// allCredited reports whether the peer has returned the credit of all messages.
func (w *window) allCredited() bool { return w.charged == w.credited }

// acceptsReport reports whether the peer can have matched the given sum of charges.
func (w *window) acceptsReport(matched uint32) bool {
	return matched-w.credited <= w.charged-w.credited
}

// peerCredit returns the charge that the peer may still send.
func (w *window) peerCredit() int { return w.size - int(w.used-w.reported) }

// isFull reports whether the unmatched messages leave no room for the longest inline one.
func (w *window) isFull() bool { return w.size-int(w.used-w.matched) < maxInlineCharge }

// isReportDue reports whether receives have matched half a window of messages that the peer does not know of.
func (w *window) isReportDue() bool { return int(w.matched-w.reported) > w.size/2 }

// withholdsCredit reports whether the peer may be unable to send an inline message, although there is credit to
// return.
func (w *window) withholdsCredit() bool {
	return w.peerCredit() < maxInlineCharge && w.matched != w.reported
}
