package p2p

import "math/bits"

const (
	// maxStored is the sum of all windows, in bytes, unless the group is so large that the minimums exceed it.
	maxStored = 64 << 20
	// maxExtra is the most by which a window grows, and extraUnit is the step.
	maxExtra  = 15 << 20
	extraUnit = 1 << 10

	minEagerLimit = 128 << 10
	maxEagerLimit = 512 << 10
	// maxLead is the largest result of window.lead.
	maxLead = maxEagerLimit + maxExtra/2
)

// limits divides the memory for stored messages. All fields are in bytes, and start out the same on all ranks.
type limits struct {
	eager int // the longest eager message in a window that has not grown
	extra int // the most by which a window to another host grows
	spare int // what is left for growth
}

// newLimits returns the limits for a group whose network has the given bandwidth-delay product in bytes.
func newLimits(ranks, bandwidthDelay int) limits {
	// Credit returns half a window at a time, and a busy peer answers later than an idle network would let it.
	const productsPerWindow = 4
	wanted := productsPerWindow * min(bandwidthDelay, maxExtra)

	l := limits{eager: eagerLimit(maxStored, ranks)}
	if wanted <= l.window() {
		return l
	}

	// A rank receives at the rate of one link however many peers send, so few windows have to be large at once.
	l.eager = eagerLimit(maxStored/2, ranks)
	l.extra = min(wanted-l.window(), maxExtra)
	l.spare = max(maxStored-ranks*l.window(), maxStored/4)
	return l
}

// eagerLimit returns the length of a message of which two per rank fit in budget, within fixed bounds.
func eagerLimit(budget, ranks int) int {
	return min(max(sharePerRank(budget/2, ranks), minEagerLimit), maxEagerLimit)
}

// sharePerRank divides budget by the number of ranks, rounded up to a power of two.
func sharePerRank(budget, ranks int) int { return budget >> bits.Len(uint(ranks-1)) }

// window returns the initial credit of a sender. The receiver reports matched messages unasked once they
// exceed half of it, so an exchange of single messages needs no extra packets.
func (l *limits) window() int { return 2 * (l.eager + messageOverhead) }

// A window is the flow control of the eager messages to and from one peer. Its counters are sums of charges,
// modulo 2³².
//
// The receiver sets the size with each report. As in TCP, it shrinks a window only by keeping credit that it would
// have returned, so data that is on its way always has room.
type window struct {
	base   int     // the least size in bytes, for each direction
	shared *limits // nil unless the window may grow

	charged  uint32 // of the messages that this rank has sent
	credited uint32 // of those that the peer has reported as matched
	extraOut int    // bytes that the peer has added to base

	used     uint32 // of the messages that have arrived
	matched  uint32 // of those that receives have matched
	reported uint32 // of those that the peer knows to be matched
	extraIn  int    // bytes that this rank has added to base
}

func (w *window) mayGrow() bool { return w.shared != nil }

func (w *window) sizeOut() int { return w.base + w.extraOut }
func (w *window) sizeIn() int  { return w.base + w.extraIn }

// credit returns the charge that this rank may still send.
func (w *window) credit() int { return w.sizeOut() - int(w.charged-w.credited) }

// lead returns the most data of one message that this rank sends before the match.
func (w *window) lead() int { return w.sizeOut()/2 - messageOverhead }

// lowCredit returns the credit below which a sender may hold back a message, in a window of the given size.
func (w *window) lowCredit(size int) int {
	if !w.mayGrow() {
		return maxInlineCharge
	}
	return size / 2
}

// isLow reports whether this rank may be holding back a message.
func (w *window) isLow() bool { return w.credit() < w.lowCredit(w.sizeOut()) }

// isUndersized reports whether the outgoing window, which may grow, is too small to keep the link busy.
func (w *window) isUndersized() bool { return w.sizeOut() < (w.base+w.shared.extra)/2 }

// allCredited reports whether the peer has returned the credit of all messages.
func (w *window) allCredited() bool { return w.charged == w.credited }

// acceptsReport reports whether the peer can have matched the given sum of charges, and takes back no credit.
func (w *window) acceptsReport(matched uint32, extra int) bool {
	returned := matched - w.credited
	return returned <= w.charged-w.credited && w.extraOut-extra <= int(returned)
}

// peerCredit returns the charge that the peer may still send.
func (w *window) peerCredit() int { return w.sizeIn() - int(w.used-w.reported) }

// isFull reports whether the unmatched messages alone may make the peer hold back another.
func (w *window) isFull() bool { return w.sizeIn()-int(w.used-w.matched) < w.lowCredit(w.sizeIn()) }

// isReportDue reports whether receives have matched half a window of messages that the peer does not know of.
func (w *window) isReportDue() bool { return int(w.matched-w.reported) > w.sizeIn()/2 }

// withholdsCredit reports whether the peer may be holding back a message, although there is credit to return.
func (w *window) withholdsCredit() bool {
	return w.matched != w.reported && w.peerCredit() < w.lowCredit(w.sizeIn())
}

// resize adapts the incoming window for a report that is about to be sent.
func (w *window) resize() {
	// A busy sender gets a report after every half window, so this factor quadruples its window. Short requests
	// and answers are reported so often that theirs does not grow.
	const growth = 8
	// A window takes at most a quarter of the memory that the others leave, so n busy senders get 1/(n+3) each.
	const shares = 4

	returned := int(w.matched - w.reported)
	wanted := max(w.extraIn, growth*returned-w.base)
	allowed := min(w.shared.extra, (w.shared.spare+w.extraIn)/shares)

	change := max(min(wanted, allowed)-w.extraIn, -returned)
	change -= change % extraUnit
	w.extraIn += change
	w.shared.spare -= change
}
