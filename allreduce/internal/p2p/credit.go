package p2p

import "math/bits"

const (
	// maxStored is the sum of the credit of all senders, in bytes, unless the group is so large that the minimums exceed it.
	maxStored = 64 << 20
	// maxExtra is the most by which the credit of one sender grows, and extraUnit is the step.
	maxExtra  = 15 << 20
	extraUnit = 1 << 10

	minEagerLimit = 128 << 10
	maxEagerLimit = 512 << 10
	// maxUnmatchedData is the largest result of credit.maxUnmatched.
	maxUnmatchedData = maxEagerLimit + maxExtra/2
)

// limits divides the memory for stored messages. All fields are in bytes, and start out the same on all ranks.
type limits struct {
	eager int // the longest eager message unless the credit has grown
	extra int // the most by which the credit of a sender on another host grows
	spare int // what is left for growth
}

// newLimits returns the limits for a group whose network has the given bandwidth-delay product in bytes.
func newLimits(ranks, bandwidthDelay int) limits {
	// Half of the credit returns at a time, and a busy peer answers later than an idle network would let it.
	const productsPerLimit = 4
	wanted := productsPerLimit * min(bandwidthDelay, maxExtra)

	l := limits{eager: eagerLimit(maxStored, ranks)}
	if wanted <= l.baseCredit() {
		return l
	}

	// A rank receives at the rate of one link however many peers send, so few of them need much credit at once.
	l.eager = eagerLimit(maxStored/2, ranks)
	l.extra = min(wanted-l.baseCredit(), maxExtra)
	l.spare = max(maxStored-ranks*l.baseCredit(), maxStored/4)
	return l
}

// eagerLimit returns the length of a message of which two per rank fit in budget, within fixed bounds.
func eagerLimit(budget, ranks int) int {
	return min(max(sharePerRank(budget/2, ranks), minEagerLimit), maxEagerLimit)
}

// sharePerRank divides budget by the number of ranks, rounded up to a power of two.
func sharePerRank(budget, ranks int) int { return budget >> bits.Len(uint(ranks-1)) }

// baseCredit returns the initial credit of a sender. The receiver reports matched messages unasked once they
// exceed half of it, so an exchange of single messages needs no extra packets.
func (l *limits) baseCredit() int { return 2 * (l.eager + messageOverhead) }

// credit is the flow control of the eager messages to and from one peer. Each message has a charge, which is its
// length plus messageOverhead. A sender may have charges up to a limit outstanding. The receiver returns them with a report, in the
// header of any packet, once receives have matched the messages.
//
// The counters are sums of charges, modulo 2³². In each direction, the sender keeps the outer two of these, at most its
// limit apart, and the receiver the inner three:
//
//	credited <= reported <= matched <= used <= charged
//
// The receiver sets the limit with each report. As in TCP, it lowers it only by keeping credit that it would have
// returned, so data that is on its way always has room.
type credit struct {
	base   int     // the least limit in bytes, for each direction
	shared *limits // nil unless the limits may grow

	// The messages to the peer, and the limit for them.
	charged  uint32 // sent by this rank
	credited uint32 // reported as matched by the peer
	extraOut int    // bytes that the peer has added to base

	// The messages from the peer, and the limit for them.
	used     uint32 // arrived at this rank
	matched  uint32 // matched by a receive
	reported uint32 // reported as matched to the peer
	extraIn  int    // bytes that this rank has added to base
}

// mayGrow reports whether the link is long enough for the limits to grow.
func (c *credit) mayGrow() bool { return c.shared != nil }

// lowMark returns the available credit below which a sender with the given limit may hold back a message.
func (c *credit) lowMark(limit int) int {
	if !c.mayGrow() {
		return maxInlineCharge
	}
	return limit / 2 // see peer.defersAnnouncement
}

// The sender's side.

func (c *credit) limitOut() int { return c.base + c.extraOut }

// available returns the charge that this rank may still send.
func (c *credit) available() int { return c.limitOut() - int(c.charged-c.credited) }

// maxUnmatched returns the most data of one message that this rank sends before the match.
func (c *credit) maxUnmatched() int { return c.limitOut()/2 - messageOverhead }

// isLow reports whether this rank may be holding back a message.
func (c *credit) isLow() bool { return c.available() < c.lowMark(c.limitOut()) }

// isUndersized reports whether the outgoing limit, which may grow, is too low to keep the link busy.
func (c *credit) isUndersized() bool { return c.limitOut() < (c.base+c.shared.extra)/2 }

// allReturned reports whether the peer has returned the credit of all messages.
func (c *credit) allReturned() bool { return c.charged == c.credited }

// acceptsReport reports whether the peer can have matched the given sum of charges, and takes back no credit.
func (c *credit) acceptsReport(matched uint32, extra int) bool {
	returned := matched - c.credited
	return returned <= c.charged-c.credited && c.extraOut-extra <= int(returned)
}

// The receiver's side.

func (c *credit) limitIn() int { return c.base + c.extraIn }

// availableToPeer returns the charge that the peer may still send.
func (c *credit) availableToPeer() int { return c.limitIn() - int(c.used-c.reported) }

// isExhausted reports whether the unmatched messages alone may make the peer hold back another.
func (c *credit) isExhausted() bool {
	return c.limitIn()-int(c.used-c.matched) < c.lowMark(c.limitIn())
}

// isReportDue reports whether receives have matched half the limit since the latest report.
func (c *credit) isReportDue() bool { return int(c.matched-c.reported) > c.limitIn()/2 }

// holdsUpSender reports whether the peer may be holding back a message, although there is credit to return.
func (c *credit) holdsUpSender() bool {
	return c.matched != c.reported && c.availableToPeer() < c.lowMark(c.limitIn())
}

// resize adapts the incoming limit for a report that is about to be sent.
func (c *credit) resize() {
	// A busy sender gets a report whenever it has used half its limit, so this factor quadruples the limit. Short requests
	// and answers are reported so often that theirs does not grow.
	const growth = 8
	// A sender gets at most a quarter of the memory that the others leave, so n busy ones get 1/(n+3) each.
	const shares = 4

	returned := int(c.matched - c.reported)
	wanted := max(c.extraIn, growth*returned-c.base)
	allowed := min(c.shared.extra, (c.shared.spare+c.extraIn)/shares)

	change := max(min(wanted, allowed)-c.extraIn, -returned)
	change -= change % extraUnit
	c.extraIn += change
	c.shared.spare -= change
}
