package p2p

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/observe"
)

// This file is the fast path. A blocking call with one eager message can skip the transfer, the queues and the
// poller, which together take longer than copying 16 KiB. It may do so only if no goroutine is polling, and all
// pending ops are listeners (unmatched receives or probes). Except for an inline send, the connection must also
// have an [extension.MessageLane]. The usual short message in shared memory skips even this path; see short.go.
//
// Both paths send the same packets, so the peer need not take the same one. Like a small collective, a message
// on the fast path is recorded without times unless there is an observer.
//
// The header goes first, with any inline data. If that fails, the message takes the ordinary path, which also
// reports any error. The data of a longer message, its body, follows in the first way that succeeds:
//
//	tryShortBody  without a request, like the header
//	tryBody       as a request, for which the caller polls briefly
//	awaitBody     as an ordinary transfer, which takes over the request of tryBody

// bodyPolls is the number of polls for a body before its caller becomes the poller. They take a few
// microseconds, during which the Engine stays locked.
const bodyPolls = 256

// maxSkipped is the number of messages that may take the fast path while other receives are pending. The fast
// path does not poll for those receives. The next message therefore takes the ordinary path, whose step lets
// them find their messages.
const maxSkipped = 64

// immediatePeer returns the peer of m if m may skip the queues, and otherwise nil.
func (e *Engine) immediatePeer(ctx context.Context, m *Message) *peer {
	if e.poller.polling || !e.isOpen() || m.Peer == Any || m.Data.Device() != nil {
		return nil
	}
	if e.dispatcher.needsPoller() && !e.fast.tryPassListeners() {
		return nil
	}

	p := e.peers.byRank[m.Peer]
	if p == nil || p.packetRegion == nil || !p.end.peerStillReceives() || p.end.isBroken() {
		return nil
	}
	if e.checkUsable() != nil || ctx.Err() != nil {
		return nil
	}
	return p
}

// finishSend completes m after trySend has succeeded.
func (e *Engine) finishSend(ctx context.Context, p *peer, m *Message) error {
	size := m.Data.Len()
	if size > MaxBuffered && !e.fast.tryShortBody(p, m, size) {
		if o := e.fast.newBodyOp(p, m, size, p.sent); !e.fast.tryBody(o) {
			return e.awaitBody(ctx, o)
		}
	}

	if p.active {
		e.settle(p)
	}
	e.fast.endSend(ctx, p, m)
	return nil
}

// finishRecv completes m after tryRecv has succeeded.
func (e *Engine) finishRecv(ctx context.Context, p *peer, m *Message) (Status, error) {
	h := &e.fast.header
	tag, datatype, size := h.tag, h.datatype, h.size // another goroutine may overwrite h during awaitBody

	if size > MaxBuffered && !e.fast.tryShortBody(p, m, size) {
		if o := e.fast.newBodyOp(p, m, size, p.arrived); !e.fast.tryBody(o) {
			if err := e.awaitBody(ctx, o); err != nil {
				return Status{}, err
			}
			return Status{Source: p.rank, Tag: tag, Type: datatype, Bytes: size}, nil
		}
	}

	e.fast.endRecv(ctx, p, m, size)

	if p.credit.isReportDue() {
		e.reportCredit(p)
	}
	if p.active {
		e.settle(p)
	}
	return Status{Source: p.rank, Tag: tag, Type: datatype, Bytes: size}, nil
}

// reportCredit returns the credit of the messages that have been received from p.
func (e *Engine) reportCredit(p *peer) {
	if !p.inject(&header{kind: statusPacket}, nil) {
		e.peers.activate(p)
		e.settle(p)
	}
}

// awaitBody makes o, for which tryBody has failed, a blocking transfer and waits for it.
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

// settle is called after a message to or from p has taken the fast path, if p is in the list of active peers.
// It completes the outstanding requests of p if it can, because they would keep the next message off the fast
// path.
func (e *Engine) settle(p *peer) {
	switch {
	case p.isTransferring():
		e.dispatcher.step()
	case p.inbox.wantsMessage(): // the message has changed nothing for the listeners
		return
	default:
		e.dispatcher.dropIdlePeers()
	}
	e.poller.ensure()
}

// A fastPath transfers and records the messages that skip the queues.
type fastPath struct {
	cfg        *Config
	tracker    *progress.Tracker
	ops        *opTable
	peers      *peerTable
	connector  *connector
	dispatcher *dispatcher

	header       header // of the latest packet that readPackets has seen
	polls        int    // of a lane, in a microsecond; 0 if the host is oversubscribed
	unrecorded   unrecordedReceive
	attemptStart observe.Time // of the latest message, if there is an observer
	hasPolled    bool         // RecvShort has just polled in vain
}

// tryPassListeners reports whether a message may take the fast path although the Engine has pending work. It
// may if that work is only waiting for messages, and maxSkipped has not been reached.
func (f *fastPath) tryPassListeners() bool {
	f.dispatcher.skipped++
	return f.dispatcher.skipped <= maxSkipped && f.dispatcher.onlyListens()
}

// trySend sends the header of m to p, with the data if that is inline, and reports whether it did.
func (f *fastPath) trySend(p *peer, m *Message) bool {
	size := m.Data.Len()
	if size > p.eagerLimit {
		return false
	}

	// A body on this path belongs to no transfer until awaitBody. Suppose that before then, a posted
	// receive delivers p's last packet, and p disconnects. That is not an error by itself, and
	// failPostedSends skips ops without a transfer, so the send would wait forever. Take the ordinary path if
	// such a receive is posted.
	if hasBody := size > MaxBuffered; hasBody && p.in.outstanding() > 0 {
		return false
	}
	if size+messageOverhead > p.credit.available() {
		f.readPackets(p, nil, 1)
		if size+messageOverhead > p.credit.available() {
			return false
		}
	}

	h := header{kind: messagePacket, length: size, tag: m.Tag, datatype: m.Type, size: size}
	if size > MaxBuffered {
		if !p.inject(&h, nil) {
			return false
		}
		p.sentApart = true
	} else if !p.inject(&h, m.Data.Bytes()) && !f.postInline(p, &h, m.Data.Bytes()) {
		return false
	}

	p.sent++
	p.credit.spend(h.charge())
	return true
}

// postInline is like inject, but posts a request.
func (f *fastPath) postInline(p *peer, h *header, inline []byte) bool {
	if err := p.addPacket(h, inline); err != nil {
		return false
	}
	if p.out.filled > 0 && p.postPacketBuf() != nil {
		return false
	}
	f.peers.activate(p)
	return true
}

// readPackets takes status packets from the lane of p, and then a message packet if that matches the receive m, which may be
// nil. It reports whether there was such a packet, whose header is then f.header. It leaves any other packet, and any that is
// invalid or has flags, for the ordinary path. It looks for each packet up to polls times.
func (f *fastPath) readPackets(p *peer, m *Message, polls int) (matched bool) {
	if p.lane == nil || p.in.outstanding() > 0 {
		return false
	}

	expected := headerSize
	if m != nil {
		expected += m.Data.Len()
	}
	for h := &f.header; !matched; {
		packet := p.lane.Next(polls, expected, p.in.completed)
		if packet == nil {
			return false
		}

		*h = header{}
		if _, err := p.readHeader(h, packet); err != nil || h.flags != 0 {
			return false
		}
		matched = h.kind == messagePacket && m != nil && p.mayTake(m, h)
		if matched && safecopy.Copy(m.Data.Bytes(), packet[headerSize:]) != nil { // the ordinary path reports the fault
			return false
		}
		if !matched && h.kind != statusPacket {
			return false
		}

		p.lane.Take()
		p.in.skip()
		f.dispatcher.noteReceived(p, h)
	}
	return true
}

// mayTake reports whether the receive m gets the message with header h from p.
func (p *peer) mayTake(m *Message, h *header) bool {
	if !m.accepts(h.tag) || !m.fits(Status{Type: h.datatype, Bytes: h.size}) {
		return false
	}
	return !p.inbox.wantsMessage() || p.inbox.findReceive(h.tag) == nil // an earlier receive has the first claim to the message
}

// patience returns the number of times that a receive polls the lane before it takes the ordinary path. That path takes about
// a microsecond, but lets other goroutines use the Engine, and advances the other schedulers, on which the peer may depend.
func (f *fastPath) patience() int {
	if f.tracker.OthersNeedDriver() {
		return 1 + 2*f.polls
	}
	return 1 + 8*f.polls
}

// tryRecv receives the next header from p, and any inline data, if its message matches m. It reports
// whether it did.
func (f *fastPath) tryRecv(p *peer, m *Message) bool {
	// A message that is too long to be eager will be announced. Its receive should already be in the queues when
	// the announcement arrives, so do not spend time here.
	maySucceed := (m.Kind == Recv && m.Data.Len() <= p.eagerLimit) || (m.Kind == RecvUpTo && m.Alloc == nil)
	isStored := !p.inbox.messages.empty() && p.inbox.messages.find(m.Tag) != nil
	if !maySucceed || isStored {
		return false
	}

	f.recordReceive()
	polls := f.patience()
	if f.hasPolled {
		f.hasPolled = false
		polls = 1
	}
	if !f.readPackets(p, m, polls) {
		return false
	}

	h := &f.header
	p.inbox.noteMatch(h.tag)
	p.arrived++
	p.credit.useAndMatch(h.charge())
	return true
}

// tryShortBody sends or receives the size bytes that follow the header of m, if the connection can do that
// without a request. It reports whether it did.
func (f *fastPath) tryShortBody(p *peer, m *Message, size int) bool {
	if size > p.route.fragmentSize {
		return false
	}

	data := m.Data.Bytes()[:size]
	if m.Kind == Send {
		if p.out.outstanding() > 0 || !p.lane.TrySend(nil, data, p.out.posted) {
			return false
		}
		p.out.skip()
	} else {
		body := p.lane.Next(f.patience(), size, p.in.completed)
		if len(body) != size || safecopy.Do(func() { lane.Copy(data, body) }) != nil {
			return false
		}
		p.lane.Take()
		p.in.skip()
	}

	f.peers.countActivity(p)
	return true
}

// newBodyOp returns an op without a transfer for m, whose header has been sent or received.
func (f *fastPath) newBodyOp(p *peer, m *Message, size int, number uint64) *op {
	o := f.ops.add()
	o.Message = *m
	o.Data = m.Data.Slice(0, size)
	o.peer = p
	o.number = number
	o.size = size
	o.matched = true
	o.underway = m.Kind != Send
	return o
}

// tryBody attempts to transfer the data of o, which must come from newBodyOp, without a long wait. It reports whether
// o has completed.
func (f *fastPath) tryBody(o *op) bool {
	p := o.peer
	c := &p.in
	if o.Kind == Send {
		c = &p.out
	}

	err := c.beginBody(o, o.size)
	if err == nil {
		err = f.connector.connectionFailed(p, p.postBody(c))
	}
	f.ops.setError(err)
	f.peers.activate(p)

	polls := bodyPolls
	if f.cfg.Host.Oversubscribed() { // the peer may be waiting for this CPU
		polls = 1
	}
	for ; polls > 0 && f.ops.err == nil; polls-- {
		f.dispatcher.pollRoute(p.route)
		if o.holds == 1 && f.ops.err == nil { // only the hold from newBodyOp is left
			f.ops.release(o)
			return f.ops.err == nil
		}
	}
	return false
}

// endSend records that m, the latest send to p, has succeeded.
func (f *fastPath) endSend(ctx context.Context, p *peer, m *Message) {
	f.recordReceive()
	if f.cfg.Log.Observed() {
		f.endObserved(ctx, m, p.sent, m.Data.Len())
	} else {
		f.cfg.Log.AddUntimedMessage(true, p.sent, p.rank, m.Data.Len())
	}
}

// endRecv records that m has received the latest message from p. size is its length in bytes.
func (f *fastPath) endRecv(ctx context.Context, p *peer, m *Message, size int) {
	if f.cfg.Log.Observed() {
		f.endObserved(ctx, m, p.arrived, size)
	} else {
		f.unrecorded = unrecordedReceive{number: p.arrived, peer: p.rank, bytes: size}
	}
}

// An unrecordedReceive has completed on the fast path, but is not in the flight record yet. Its caller may be
// about to send a reply, which recording would delay. The receive is therefore recorded after the next send, or
// before anything else uses the record.
type unrecordedReceive struct {
	number      uint64 // 0 if there is none
	peer, bytes int
}

// recordReceive records f.unrecorded.
func (f *fastPath) recordReceive() {
	if f.unrecorded.number != 0 {
		f.recordUnrecorded()
	}
}

func (f *fastPath) recordUnrecorded() {
	r := &f.unrecorded
	f.cfg.Log.AddUntimedMessage(false, r.number, r.peer, r.bytes)
	r.number = 0
}

// endObserved records a message if there is an observer. The observer gets both the begin and the end event
// now. The begin event cannot be sent earlier, because the fast path may fail, and the ordinary path would then
// send a second one.
func (f *fastPath) endObserved(ctx context.Context, m *Message, number uint64, bytes int) {
	o := observe.Operation{Name: m.Name(), ID: f.ops.nextID(), Seq: number, Peer: m.Peer, Bytes: bytes, Start: f.attemptStart}
	f.cfg.Log.BeginMessage(ctx, o)

	o.End = observe.Now()
	f.cfg.Log.CountMessage(m.Kind == Send, m.Peer, bytes, record.Mode{Eager: true}, 0)
	f.cfg.Log.EndMessage(ctx, o, nil)
}
