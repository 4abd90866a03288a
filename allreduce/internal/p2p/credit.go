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
	// The limit has to be several bandwidth-delay products: the receiver returns credit only after half of it is
	// used, and a busy receiver answers later than the network's round trip.
	const productsPerLimit = 4
	wanted := productsPerLimit * min(bandwidthDelay, maxExtra)

	l := limits{eager: eagerLimit(maxStored, ranks)}
	if wanted <= l.baseCredit() {
		return l
	}

	// The link is long, so credit must be able to grow. Halve the memory for the initial credit, and keep the rest
	// as a pool for the busy senders. A small pool suffices: a rank receives at the rate of one link however many
	// peers send, so few of them need much credit at once.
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

// baseCredit returns the initial credit of a sender, which is enough for two eager messages of the maximum
// length. The receiver sends a packet just to return credit only when more than half of it is due. If two ranks
// exchange one message at a time, the credit therefore returns with the replies, and needs no extra packets.
func (l *limits) baseCredit() int { return 2 * (l.eager + messageOverhead) }

// credit is the flow control of the eager messages to and from one peer. Each message has a charge, which is
// its length plus messageOverhead. The sender's outstanding charges must not exceed a limit. Once receives have
// matched messages, the receiver returns their charges in a report, which is part of the header of every
// packet.
//
// The counters are running sums of charges, modulo 2³². For one direction they are ordered like this:
//
//	credited <= reported <= matched <= used <= charged
//
// The sender keeps charged (sent) and credited (known to be returned), which are at most the limit apart. The
// receiver keeps used (arrived), matched (taken by a receive) and reported (returned). For example, a message
// of 1,000 bytes adds 1,256 to charged when it is sent. The same amount is then added to used, matched,
// reported and finally credited, after which the sender can spend it again.
//
// Each report also sets the limit. As with a TCP window, the receiver never takes back credit that it has
// granted. It lowers the limit by at most the amount that the same report returns, so data that is on its way
// always has room.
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

// lowMark returns a threshold for a sender with the given limit. If the sender has less credit available than
// that, it may be holding back a message until credit returns.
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

// acceptsReport reports whether a report from the peer is valid. matched is its sum of matched charges, and
// extra its addition to the base limit. The report must not return more than is outstanding, nor lower the
// limit by more than it returns.
func (c *credit) acceptsReport(matched uint32, extra int) bool {
	returned := matched - c.credited
	return returned <= c.charged-c.credited && c.extraOut-extra <= int(returned)
}

// The receiver's side.

func (c *credit) limitIn() int { return c.base + c.extraIn }

// availableToPeer returns the charge that the peer may still send.
func (c *credit) availableToPeer() int { return c.limitIn() - int(c.used-c.reported) }

// isExhausted reports whether stored messages hold so much credit that the peer may have to hold back a
// message, even after this rank has returned all that it can.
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
	// The new limit is growth times the credit that this report returns, if that is more than the old one. A busy
	// sender gets a report whenever it has used half its limit, so each report quadruples its limit. With short
	// requests and replies, each report returns so little that the limit does not grow.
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

// spend accounts for a message to the peer with the given charge.
func (c *credit) spend(charge int) { c.charged += uint32(charge) }

// useAndMatch accounts for a message from the peer that a receive has matched on arrival.
func (c *credit) useAndMatch(charge int) {
	c.used += uint32(charge)
	c.matched += uint32(charge)
}
