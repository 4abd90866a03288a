package pipeline

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/transport"
)

// Each rank decides by itself whether it paces a call (see incast.go), and announces the decision in the tag of
// its fingerprints. A pacing rank limits each route to a receiver that has several senders. It sends each
// sub-chunk of such a route in parts, and never has more bytes unacknowledged than its credit:
//
//	sender      fingerprint, part, part             part             part, part
//	receiver                             ack                  ack
//
// The first parts leave without waiting for the receiver, and the last parts are not acknowledged. Each route
// has its own credit, so a late sender does not hold up the other senders.
//
// It is more complicated if two ranks send data to each other, as in an AllToAll. B's acknowledgments to A then
// travel on the same connection as B's data, possibly behind data for which A has not posted a receive yet. A's
// transport stops reading at such data, and would not see the acknowledgment, unless the data is marked as
// Ahead; see transport.Matches. Therefore:
//
//   - If B paces, it marks all its data as Ahead.
//   - If B does not pace, it sends A no acknowledgments. A learns that from B's fingerprint, and then sends to
//     B without a limit.
//
// An acknowledgment carries the call's Seq minus one, so that it never matches a receive for data.

// A part has the tag of its sub-chunk, with these bits inverted if they apply.
const (
	wantsAck   = 1 << iota
	followsAck // the part was sent after the call's first acknowledgment on its route had arrived
)

// The tag of an acknowledgment holds the receiver's budget and the sender's credit, in units of ackUnit bytes.
const (
	ackUnit     = 1 << 10
	budgetShift = 16
	creditMask  = 1<<budgetShift - 1
)

// pacing is the state of a flow's paced routes.
type pacing struct {
	pacesSends  bool
	pendingAcks int // those that have yet to be sent or received, over all routes

	// These concern the routes that arrive in parts.
	converging int       // total bytes of the incomplete routes whose senders pace, or may turn out to
	firstAck   time.Time // zero until this rank has acknowledged a part
	delivered  int       // bytes of the parts with followsAck
}

// A pacer wraps the connection of a channel whose sub-chunks may travel in parts. It accepts one sub-chunk at a
// time, which loop.postParts then posts on the real connection, part by part.
type pacer struct {
	transport.Conn
	reverse *channel // the other direction of the connection, if the flow uses it

	rest   transport.Request // what remains of the current sub-chunk; Len is 0 if there is none
	posted bool              // a request for a part of it is outstanding
	done   int               // bytes of the sub-chunk that precede rest

	total, left int // bytes of the route: all, and those not yet posted by a sender or received by a receiver

	acks      []int // the lengths of the parts whose acknowledgments have not completed, oldest first
	ackPosted bool

	// These concern only a sender.
	credit  int  // bytes
	unacked int  // bytes
	acked   bool // an acknowledgment has arrived
}

// PostSend accepts a sub-chunk, which loop.postParts sends later. It returns transport.ErrQueueFull if p is
// still busy with the previous one.
func (p *pacer) PostSend(r transport.Request) error {
	if p.rest.Len > 0 {
		return transport.ErrQueueFull
	}
	p.rest = r
	p.done = 0
	return nil
}

// PostRecv is like PostSend, but also posts r on the real connection at once. If the peer's fingerprint then
// shows that it does not pace, the channel drops p, and r receives the whole sub-chunk.
func (p *pacer) PostRecv(r transport.Request) error {
	if p.rest.Len > 0 {
		return transport.ErrQueueFull
	}
	if err := p.Conn.PostRecv(r); err != nil {
		return err
	}

	p.rest = r
	p.done = 0
	p.posted = true
	return nil
}

// advance records that a part of n bytes has been transferred, and reports whether it was the last part of the
// sub-chunk.
func (p *pacer) advance(n int) (isLast bool) {
	p.posted = false
	p.rest.Off += n
	p.rest.Len -= n
	p.done += n

	isLast = p.rest.Len == 0
	if isLast {
		p.forget()
	}
	return isLast
}

// forget drops the sub-chunk, so that p does not keep the caller's buffer from being collected.
func (p *pacer) forget() { p.rest = transport.Request{} }

// setUpPacing gives a pacer to each channel that may need one.
func (l *loop) setUpPacing() {
	if l.incast.retransmissions == nil || !l.flow.Converges {
		return
	}

	hasLongRoute := false
	for i, c := range l.recvs {
		if l.mayPace(c, &l.flow.In[i]) {
			hasLongRoute = true
			l.converging += l.addPacer(c, l.sends).total
		}
	}
	for i, c := range l.sends {
		hasLongRoute = hasLongRoute || l.mayPace(c, &l.flow.Out[i])
	}

	l.pacesSends = hasLongRoute && l.incast.shouldPace()
	for i, c := range l.sends {
		if route := &l.flow.Out[i]; l.pacesSends && l.mayPace(c, route) {
			budget := cmp.Or(l.connections.peers[c.peer].budget, l.incast.initial)
			p := l.addPacer(c, l.recvs)
			p.credit = p.creditFor(budget, 1, route.Senders)
		}
	}
}

// mayPace reports whether c may carry parts. The answer is the same at both of its ends.
func (l *loop) mayPace(c *channel, route *program.Route) bool {
	return route.Senders > 1 && len(c.active) == 1 && l.routeBytes(c) > minCredit
}

// addPacer sets c.pacer and returns it. opposite lists the channels of the other direction.
func (l *loop) addPacer(c *channel, opposite []*channel) *pacer {
	total := l.routeBytes(c)
	c.ownPacer = pacer{Conn: c.active[0], total: total, left: total, acks: c.ownPacer.acks[:0]}
	c.pacer = &c.ownPacer

	if i := slices.IndexFunc(opposite, func(o *channel) bool { return o.peer == c.peer }); i >= 0 {
		c.pacer.reverse = opposite[i]
	}
	return c.pacer
}

// notePeerPacing records whether the peer of the receiving channel c paces, as its fingerprint has announced.
// If it does not, c needs no pacer.
func (l *loop) notePeerPacing(c *channel, paces bool) {
	c.peerPaces = paces
	if p := c.pacer; p != nil && !paces {
		l.converging -= p.total
		p.forget()
		c.pacer = nil
	}
}

// postParts posts the next part and the next acknowledgment of c, if they are due. It returns the number of requests.
func (l *loop) postParts(c *channel) (posted int) {
	p := c.pacer
	if p == nil {
		return 0
	}

	peerSendsNoAcks := c.sending && p.reverse != nil && p.reverse.pendingFingerprints == 0 && !p.reverse.peerPaces
	if peerSendsNoAcks {
		l.pendingAcks -= len(p.acks)
		p.acks = p.acks[:0]
		p.credit = 2 * p.total // unlimited, since a part is half the credit
	}

	if p.rest.Len > 0 && !p.posted && l.postPart(c) {
		p.posted = true
		posted++
	}
	if len(p.acks) > 0 && !p.ackPosted && l.postAck(c) {
		p.ackPosted = true
		posted++
	}
	return posted
}

// postPart posts a request for the next part of c, and reports whether it has done so.
func (l *loop) postPart(c *channel) (ok bool) {
	p := c.pacer
	req := p.rest
	if !c.sending { // the sender decides on the length
		return l.wasPosted(p.Conn.PostRecv(req))
	}

	// A part is half of the credit, unless that would be too small. One part can then be on its way while the
	// other is being acknowledged.
	req.Len = min(req.Len, p.credit)
	if p.credit >= 2*minCredit {
		req.Len = min(req.Len, p.credit/2)
	}

	// Only the oldest call sends parts. If overlapping calls did so too, their credits would add up to more than
	// the receiver's budget.
	lacksCredit := len(p.acks) > 0 && p.unacked+req.Len > p.credit
	if lacksCredit || l.place.Ahead {
		return false
	}

	needsAck := p.left > p.credit
	if needsAck {
		req.Tag ^= wantsAck
	}
	if p.acked {
		req.Tag ^= followsAck
	}
	if !l.wasPosted(p.Conn.PostSend(req)) {
		return false
	}

	p.left -= req.Len
	p.unacked += req.Len
	if needsAck {
		p.acks = append(p.acks, req.Len)
		l.pendingAcks++
	}
	return true
}

// postAck posts a request for the next acknowledgment of c, and reports whether it has done so.
func (l *loop) postAck(c *channel) (ok bool) {
	p := c.pacer
	if c.sending {
		if p.reverse != nil && p.reverse.pendingFingerprints > 0 { // the peer's fingerprint says whether it sends acks
			return false
		}

		// An acknowledgment is empty. But a peer that has made a different call sends a fingerprint instead, so
		// provide room for one. Only the oldest call sends parts, so no other call is using this buffer.
		buffer := l.connections.peers[c.peer].received
		req := l.ackRequest(c, ackReceived)
		req.Region = buffer.Region
		req.Off = buffer.Off
		req.Len = job.FingerprintSize
		return l.wasPosted(p.Conn.PostRecv(req))
	}

	if l.firstAck.IsZero() {
		l.firstAck = time.Now()
	}
	budget := l.incast.budget
	credit := p.creditFor(budget, p.total, max(l.converging, p.total))
	req := l.ackRequest(c, ackSent)
	req.Tag = uint32(budget/ackUnit)<<budgetShift | uint32(credit/ackUnit)
	return l.wasPosted(p.Conn.PostSend(req))
}

// ackRequest returns an empty request for an acknowledgment of c.
func (l *loop) ackRequest(c *channel, kind requestKind) transport.Request {
	route := l.flow.Ops[c.route[0]].Route
	req := l.place.Request(l.job, uint64(kind)|uint64(route)<<indexShift)
	req.Seq--
	req.Ahead = false
	return req
}

// wasPosted reports whether a post has succeeded, given its result.
func (l *loop) wasPosted(err error) bool {
	if err != nil {
		l.failUnlessQueueFull(err)
	}
	return err == nil
}

// completePart handles the arrival of a part of s on c, and reports whether it is the last part. If so, it
// changes done to describe the whole sub-chunk. It also returns true for an unexpected message, so that
// checkMessage reports the error.
func (l *loop) completePart(c *channel, s subChunk, done *transport.Completion) (isLast bool) {
	p := c.pacer
	flags := done.Tag ^ l.tagOf(s)
	if done.Seq != l.job.Seq || flags > wantsAck|followsAck || done.N == 0 {
		return true
	}

	peerExpectsAcks := l.pacesSends || p.reverse == nil
	if flags&wantsAck != 0 && peerExpectsAcks {
		p.acks = append(p.acks, done.N)
		l.pendingAcks++
	}

	// Only parts that were sent after the first acknowledgment show the rate of the link. Earlier parts may have
	// been waiting in the socket since before this rank entered the call.
	if flags&followsAck != 0 {
		l.delivered += done.N
		l.incast.noteDelivery(l.delivered, time.Since(l.firstAck))
	}

	p.left -= done.N
	if p.left == 0 {
		l.converging -= p.total
	}

	isLast = p.advance(done.N)
	done.N = p.done
	done.Tag ^= flags
	return isLast
}

// completeAck handles the completion of an acknowledgment.
func (l *loop) completeAck(done *transport.Completion) error {
	id := requestID(done.ID)
	if id.kind() == ackSent {
		l.popAck(l.recvs[id.index()].pacer)
		return nil
	}

	c := l.sends[id.index()]
	peer := l.connections.peers[c.peer]
	if err := l.checkFingerprint(c.peer, peer.received.Bytes, done); err != nil {
		return err
	}
	if done.N != 0 || done.Seq != l.job.Seq-1 {
		return unexpectedMessage(l.tr, done, fmt.Sprintf("an acknowledgment in operation %d", l.job.Seq))
	}

	p := c.pacer
	p.unacked -= l.popAck(p)
	p.acked = true
	p.credit = max(int(done.Tag&creditMask)*ackUnit, minCredit)
	peer.budget = max(int(done.Tag>>budgetShift)*ackUnit, minBudget)
	return nil
}

// popAck removes the oldest acknowledgment of p, and returns the length of its part.
func (l *loop) popAck(p *pacer) int {
	length := p.acks[0]
	p.acks = slices.Delete(p.acks, 0, 1)
	p.ackPosted = false
	l.pendingAcks--
	return length
}
