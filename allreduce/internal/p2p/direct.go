package p2p

import (
	"context"
	"runtime/debug"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// This file is the direct path. A blocking call with one eager message in host memory writes or reads the lane of its
// peer itself. It thus skips the transfer, the queues and the poller, which together take longer than copying 16 KiB.
// Without a lane, only an inline send can take this path.
//
// The packet goes first, with the data if that fits in one piece. Only the usual case is handled here: the packet has no
// flags, no goroutine is polling, and nothing else is in transit. Otherwise the attempt has no effect, and the call becomes
// a transfer, which also reports any error. Longer data follows as a body. If the peer does not keep up with
// that, a transfer takes over the rest.
//
// The peer need not take the same path. Like a small collective, a message on the direct path is recorded without times
// unless there is an observer.

const (
	// maxSkipped is the number of messages that may take the direct path while other receives are pending. That path does
	// not poll for those receives. The next message therefore becomes a transfer, whose step lets them find their messages.
	maxSkipped = 64
	// patienceMicroseconds is how long a direct call waits for its peer. A transfer takes about a microsecond more, but
	// lets other goroutines use the Engine, and can sleep.
	patienceMicroseconds = 8
	// pollsBetweenOthers is the number of polls of the lane between two polls of the other schedulers.
	pollsBetweenOthers = 16
	// maxRequestPolls limits the polls of a transport, each of which takes longer than a poll of the lane.
	maxRequestPolls = 256
)

// Try calls TrySend or TryRecv if m suits either.
func (e *Engine) Try(ctx context.Context, m *Message) (done bool, err error) {
	switch {
	case m.Data.Device() != nil || m.Alloc != nil:
		return false, nil
	case m.Kind == Send:
		return e.TrySend(ctx, m.Peer, m.Tag, m.Type, m.Data.Bytes())
	case m.Kind == Recv:
		return e.TryRecv(ctx, m.Peer, m.Tag, m.Type, m.Data.Bytes(), nil)
	case m.Kind == RecvUpTo:
		return e.TryRecv(ctx, m.Peer, m.Tag, m.Type, m.Data.Bytes(), new(Status))
	}
	return false, nil
}

// directPeer returns the peer of a message to or from rank if that may take the direct path, and otherwise nil.
func (e *Engine) directPeer(ctx context.Context, rank int) *peer {
	if ctx.Err() != nil || e.cfg.Health.Err() != nil {
		return nil
	}
	if uint(rank) >= uint(len(e.peers.byRank)) || e.poller.polling || e.dispatcher.stopped {
		return nil
	}
	if e.dispatcher.needsPoller() && !e.poller.tryPassListeners() {
		return nil
	}

	p := e.peers.byRank[rank]
	if p == nil || p.packetRegion == nil || !p.end.isOpen() {
		return nil
	}
	return p
}

// TrySend sends data to rank on the direct path. If done is false, it has had no effect, and the caller uses [Engine.Do].
func (e *Engine) TrySend(ctx context.Context, rank, tag int, datatype reduce.Type, data []byte) (done bool, err error) {
	e.Lock()
	defer e.Unlock()

	p, size := e.directPeer(ctx, rank), len(data)
	if p == nil || size > p.eagerLimit || (size+messageOverhead > p.credit.available() && !e.findCredit(p, size)) {
		return false, nil
	}

	start := e.startTime()
	putPlainHeader(&p.injected, messagePacket, p.credit.matched, tag, datatype, size)
	isWhole := p.mayInject() && p.lane.TrySend(&p.injected, data, p.out.posted) // inject, without the cost of its call
	if isWhole {
		p.noteInjected()
	} else if !e.beginSend(p, tag, datatype, data) {
		return false, nil
	}
	e.poller.calls++
	p.sent++
	p.credit.spend(size + messageOverhead)

	if size > MaxBuffered {
		if !isWhole {
			if o := e.moveBody(p, Send, tag, datatype, data); o != nil {
				return true, e.awaitBody(ctx, o)
			}
		}
		e.peers.countActivity(p)
	}

	e.recordReceive()
	if e.cfg.Log.Observed() {
		e.recordObserved(ctx, Send, rank, p.sent, size, start)
	} else {
		e.cfg.Log.AddUntimedMessage(true, p.sent, rank, size)
	}
	if p.out.outstanding() > 0 {
		e.stepAfterDirect()
	}
	return true, nil
}

// mayInject reports whether a packet may be written to the lane of p. It would overtake no request, and need no flagStarved.
func (p *peer) mayInject() bool {
	return p.lane != nil && p.out.outstanding() == 0 && !p.credit.isExhausted()
}

// inject writes p.injected to the lane of p as a packet without data, and reports whether it could.
func (p *peer) inject() bool {
	if !p.mayInject() || !p.lane.TrySend(&p.injected, nil, p.out.posted) {
		return false
	}
	p.noteInjected()
	return true
}

// noteInjected records what p learns from p.injected, which has left.
func (p *peer) noteInjected() {
	p.out.skip()
	p.credit.reported = p.credit.matched
	p.sentStarved = false
}

// beginSend sends the packet of a message that the lane has not taken whole, and reports whether it did. An inline message
// gets a request, which needs no lane. The data of any other has to follow as a body.
func (e *Engine) beginSend(p *peer, tag int, datatype reduce.Type, data []byte) bool {
	if len(data) > MaxBuffered {
		// A posted receive might deliver p's last packet before the body belongs to a transfer. If p then disconnected,
		// failPostedSends would skip the body, and the send would wait forever.
		if p.in.outstanding() > 0 || !p.inject() {
			return false
		}
		p.sentApart = true
		return true
	}

	h := header{kind: messagePacket, length: len(data), tag: tag, datatype: datatype, size: len(data)}
	if p.addPacket(&h, data) != nil || (p.out.filled > 0 && p.postPacketBuf() != nil) {
		return false
	}
	e.peers.activate(p)
	return true
}

// stepAfterDirect does the work that a direct call has left for a step, because it would keep the next call off this path.
func (e *Engine) stepAfterDirect() {
	e.dispatcher.step()
	e.poller.ensure()
}

// findCredit reads the status packets that have arrived from p, and reports whether there is now credit for size bytes.
func (e *Engine) findCredit(p *peer, size int) bool {
	for p.lane != nil && p.in.outstanding() == 0 {
		if encoded, rest := p.lane.Next(1, 0, p.in.completed); !e.takeStatus(p, encoded, rest) {
			break
		}
	}
	return size+messageOverhead <= p.credit.available()
}

// takeStatus takes the given result of p.lane.Next if it is a valid status packet without flags, and reports whether it did.
func (e *Engine) takeStatus(p *peer, encoded *[headerSize]byte, rest []byte) bool {
	if encoded == nil {
		return false
	}

	var h header
	if _, err := p.readHeader(&h, encoded[:], len(rest)); err != nil || h.kind != statusPacket || h.flags != 0 {
		return false
	}
	p.lane.Take()
	p.in.skip()
	e.dispatcher.noteReceived(p, &h)
	return true
}

// TryRecv receives a message from rank on the direct path, if it is the next in the lane and arrives within some
// microseconds. If upTo is nil, the message must fill dst. Otherwise it may be shorter, and a successful call sets *upTo. If
// done is false, no message has matched, and the caller uses [Engine.Do].
func (e *Engine) TryRecv(ctx context.Context, rank, tag int, datatype reduce.Type, dst []byte, upTo *Status) (done bool, err error) {
	e.Lock()
	defer e.Unlock()

	// A message that is too long to be eager will be announced. Its receive should already be in the queues when
	// the announcement arrives, so do not spend time here.
	p := e.directPeer(ctx, rank)
	if p == nil || !p.mayReadLane(tag) || (len(dst) > p.eagerLimit && upTo == nil) {
		return false, nil
	}

	e.recordReceive()
	start := e.startTime()
	encoded, data := p.lane.Next(1, headerSize+len(dst), p.in.completed)
	if encoded == nil || packetKind(encoded[0]) == statusPacket {
		if encoded, data = e.awaitPacket(ctx, p, tag, len(dst)); encoded == nil {
			return false, nil
		}
	}

	// Leave a packet that is invalid, or is not the expected message, for the transfer to report or to store.
	s, matched, ok := parsePlainMessage(encoded)
	size, charge := s.Bytes, s.Bytes+messageOverhead
	hasBody := len(data) == 0 && size > MaxBuffered
	switch {
	case !ok || (len(data) != size && !hasBody) || charge > p.credit.availableToPeer() || !p.credit.acceptsReport(matched, 0):
		return false, nil
	case s.Tag != tag && tag != Any, s.Type != datatype:
		return false, nil
	case size != len(dst) && (upTo == nil || size > len(dst) || size%datatype.Size() != 0):
		return false, nil
	case p.inbox.wantsMessage() && p.inbox.findReceive(s.Tag) != nil: // an earlier receive has the first claim
		return false, nil
	case !tryCopy(dst, data):
		return false, nil
	}

	p.lane.Take()
	p.in.skip()
	p.arrived++
	p.starved = false
	p.credit.credited = matched
	p.credit.useAndMatch(charge)
	p.inbox.noteMatch(s.Tag)
	e.peers.countActivity(p)
	e.poller.calls++

	var body *op
	if hasBody {
		body = e.moveBody(p, Recv, s.Tag, datatype, dst[:size])
	}
	switch {
	case body != nil:
		err = e.awaitBody(ctx, body)
	case e.cfg.Log.Observed():
		e.recordObserved(ctx, Recv, rank, p.arrived, size, start)
	default:
		e.unrecorded = unrecordedReceive{number: p.arrived, peer: rank, bytes: size}
	}

	if p.credit.isReportDue() && body == nil { // a transfer has made its own steps
		e.reportCredit(p)
	}
	if upTo != nil && err == nil {
		*upTo = Status{Source: rank, Tag: s.Tag, Type: datatype, Bytes: size}
	}
	return true, err
}

// mayReadLane reports whether the lane of p has the first message that a receive with the given tag could match.
func (p *peer) mayReadLane(tag int) bool {
	return p.lane != nil && p.in.outstanding() == 0 && (p.inbox.messages.empty() || p.inbox.messages.find(tag) == nil)
}

// awaitPacket polls the lane of p for a receive with the given tag and size. It returns the first packet that takeStatus does
// not take, or nil if the receive has to become a transfer. Meanwhile it polls the other schedulers, on which p may depend,
// and releases the lock for that.
func (e *Engine) awaitPacket(ctx context.Context, p *peer, tag, size int) (encoded *[headerSize]byte, rest []byte) {
	for left := e.patience; left > 0; {
		polls := left
		if left > pollsBetweenOthers && e.OthersNeedDriver() {
			polls = pollsBetweenOthers
			e.Unlock()
			e.cfg.Progress.PollBriefly()
			e.Lock()
			if e.directPeer(ctx, p.rank) == nil || !p.mayReadLane(tag) {
				break
			}
			e.recordReceive() // of another goroutine
		}

		encoded, rest = p.lane.Next(polls, headerSize+size, p.in.completed)
		switch {
		case encoded == nil:
			left -= polls
		case packetKind(encoded[0]) != statusPacket || !e.takeStatus(p, encoded, rest):
			return encoded, rest
		}
	}
	return nil, nil
}

// tryCopy copies src to dst, and reports whether that has succeeded without a fault.
func tryCopy(dst, src []byte) (ok bool) {
	defer safecopy.Restore(debug.SetPanicOnFault(true), &ok)
	lane.Copy(dst, src)
	return true
}

// reportCredit returns the credit of the messages that have been received from p.
func (e *Engine) reportCredit(p *peer) {
	putPlainHeader(&p.injected, statusPacket, p.credit.matched, 0, 0, 0)
	if !p.inject() {
		e.peers.activate(p)
		e.stepAfterDirect()
	}
}

// moveBody sends or receives data, which follows the latest packet in its direction. If that takes long or fails, it returns an
// op for awaitBody.
func (e *Engine) moveBody(p *peer, kind Kind, tag int, datatype reduce.Type, data []byte) *op {
	c, number, copyBody := &p.in, p.arrived, extension.MessageLane.RecvBody
	if kind == Send {
		c, number, copyBody = &p.out, p.sent, extension.MessageLane.SendBody
	}
	if len(data) <= p.route.fragmentSize && copyBody(p.lane, data, e.patience, c.posted) {
		c.skip()
		return nil
	}

	o := e.ops.add()
	o.Message = Message{Kind: kind, Peer: p.rank, Tag: tag, Type: datatype, Data: mem.Bytes(data)}
	o.peer = p
	o.number = number
	o.size = len(data)
	o.matched = true
	o.underway = kind != Send
	if e.tryRequest(o, c) {
		return nil
	}
	return o
}

// tryRequest posts the body of o on c, and reports whether o has completed within a few microseconds, as a short loan does.
func (e *Engine) tryRequest(o *op, c *channel) bool {
	p := o.peer
	err := c.beginBody(o, o.size)
	if err == nil {
		err = e.connector.connectionFailed(p, p.postBody(c))
	}
	e.ops.setError(err)
	e.peers.activate(p)

	for polls := min(e.patience, maxRequestPolls); polls > 0 && e.ops.err == nil; polls-- {
		e.dispatcher.pollRoute(p.route)
		if o.holds == 1 && e.ops.err == nil { // no fragment is left
			e.ops.release(o)
			e.dispatcher.dropIdlePeers()
			e.poller.ensure()
			return e.ops.err == nil
		}
	}
	return false
}

// awaitBody makes o, a result of moveBody, a blocking transfer and waits for it.
func (e *Engine) awaitBody(ctx context.Context, o *op) error {
	b := e.beginBlocking(ctx)
	defer e.freeBlocking.put(b)

	t := &b.Transfer
	t.total = 1
	t.remaining = 1
	t.sends = o.Kind == Send
	t.attach(o)
	o.start = observe.Now()
	e.cfg.Log.BeginMessage(ctx, o.describe())
	e.ops.release(o) // from now on, only its fragments hold it

	return e.finishBlocking(ctx, t)
}

// An unrecordedReceive has completed on the direct path, but is not in the flight record yet. Its caller may be
// about to send a reply, which recording would delay. The receive is therefore recorded after the next send, or
// before anything else uses the record.
type unrecordedReceive struct {
	number      uint64 // 0 if there is none
	peer, bytes int
}

// recordReceive records e.unrecorded.
func (e *Engine) recordReceive() {
	if e.unrecorded.number != 0 {
		e.recordUnrecorded()
	}
}

// recordUnrecorded is kept apart, so that recordReceive can be inlined.
func (e *Engine) recordUnrecorded() {
	r := &e.unrecorded
	e.cfg.Log.AddUntimedMessage(false, r.number, r.peer, r.bytes)
	r.number = 0
}

// startTime returns the current time if there is an observer, and otherwise 0.
func (e *Engine) startTime() observe.Time {
	if !e.cfg.Log.Observed() {
		return 0
	}
	return observe.Now()
}

// recordObserved records a message if there is an observer. The observer gets both the begin and the end event
// now. The begin event cannot be sent earlier, because the direct path may fail, and the transfer would then
// send a second one.
func (e *Engine) recordObserved(ctx context.Context, kind Kind, rank int, number uint64, bytes int, start observe.Time) {
	o := observe.Operation{Name: kind.Name(), ID: e.ops.nextID(), Seq: number, Peer: rank, Bytes: bytes, Start: start}
	e.cfg.Log.BeginMessage(ctx, o)

	o.End = observe.Now()
	e.cfg.Log.CountMessage(kind == Send, rank, bytes, record.Mode{Eager: true}, 0)
	e.cfg.Log.EndMessage(ctx, o, nil)
}
