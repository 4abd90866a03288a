package p2p

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
)

// This file is the fast path. A blocking call with one eager message can skip the transfer, the queues and the
// poller, which together take longer than copying 16 KiB. It may do so only if no goroutine is polling, and all
// pending ops are listeners (unmatched receives or probes). Except for an inline send, the connection must also
// be an [extension.ImmediateConn].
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
	h := &e.fast.packetPlacer.header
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

	if p.credit.isReportDue() && !p.inject(&header{kind: statusPacket}, nil) {
		e.peers.activate(p)
	}
	if p.active {
		e.settle(p)
	}
	return Status{Source: p.rank, Tag: tag, Type: datatype, Bytes: size}, nil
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

	packetPlacer packetPlacer
	bodyPlacer   bodyPlacer
	unrecorded   unrecordedReceive
	attemptStart observe.Time // of the latest message, if there is an observer
	skipped      int          // messages that have passed waiting receives; see maxSkipped
}

// tryPassListeners reports whether a message may take the fast path although the Engine has pending work. It
// may if that work is only waiting for messages, and maxSkipped has not been reached.
func (f *fastPath) tryPassListeners() bool {
	f.skipped++
	if f.skipped > maxSkipped {
		f.skipped = 0
		return false
	}
	return f.dispatcher.onlyListens()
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
		f.readPackets(p, false)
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
	p.credit.charged += uint32(h.charge())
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

// A packetPlacer inspects the header of an arriving packet, and tells the connection whether to deliver it and
// where. It accepts status packets, and a message packet that matches its receive. It declines any other
// packet, and any that is invalid or has flags, which leaves that packet for the ordinary path. It is a field
// of fastPath, because passing a local variable to the connection would allocate.
type packetPlacer struct {
	peer      *peer
	receive   Message // only Kind, Tag, Type and Data are set
	receiving bool    // otherwise it accepts no message
	header    header  // of the latest packet
}

// Place implements [extension.Placer].
func (pl *packetPlacer) Place(n int, seq uint32) (inline []byte, ok bool) {
	p := pl.peer
	if seq != p.in.completed || n > MaxBuffered {
		return nil, false
	}

	h := &pl.header
	*h = header{}
	if _, err := p.readHeader(h, p.packetBufs[:headerSize+n]); err != nil || h.flags != 0 {
		return nil, false
	}
	if h.kind != messagePacket || !pl.receiving {
		return nil, h.kind == statusPacket
	}

	m := &pl.receive
	if !m.accepts(h.tag) || !m.fits(Status{Type: h.datatype, Bytes: h.size}) {
		return nil, false
	}
	if p.inbox.wantsMessage() && p.inbox.findReceive(h.tag) != nil { // an earlier receive has the first claim to the message
		return nil, false
	}
	return m.Data.Bytes()[:n], true
}

// readPackets receives packets from p while f.packetPlacer accepts them. It stops after a message packet, and
// reports whether there was one. wait lets it spin briefly for each.
func (f *fastPath) readPackets(p *peer, wait bool) bool {
	if p.immediate == nil || p.in.outstanding() > 0 {
		return false
	}

	pl := &f.packetPlacer
	pl.peer = p
	for p.immediate.TryRecv(p.packetBufs[:headerSize], pl, wait) {
		p.in.skip()
		f.dispatcher.noteReceived(p, &pl.header)
		if pl.header.kind == messagePacket {
			return true
		}
	}
	return false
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
	pl := &f.packetPlacer
	pl.receive.Kind = m.Kind
	pl.receive.Tag = m.Tag
	pl.receive.Type = m.Type
	pl.receive.Data = m.Data
	pl.receiving = true
	// Do not spin while another scheduler has no driver, because the peer may send only after that scheduler's
	// work. The ordinary path hands that work off.
	matched := f.readPackets(p, !f.tracker.OthersNeedDriver())
	pl.receiving = false
	pl.receive.Data = mem.Memory{} // so that the caller's memory can be collected
	if !matched {
		return false
	}

	h := &pl.header
	p.inbox.noteMatch(h.tag)
	p.arrived++
	p.credit.used += uint32(h.charge())
	p.credit.matched += uint32(h.charge())
	return true
}

// A bodyPlacer accepts the fragment with the given Seq.
type bodyPlacer struct {
	data []byte
	seq  uint32
}

// Place implements [extension.Placer].
func (pl *bodyPlacer) Place(_ int, seq uint32) ([]byte, bool) { return pl.data, seq == pl.seq }

// tryShortBody sends or receives the size bytes that follow the header of m, if the connection can do that
// without a request. It reports whether it did.
func (f *fastPath) tryShortBody(p *peer, m *Message, size int) bool {
	if size > p.route.fragmentSize {
		return false
	}

	data := m.Data.Bytes()[:size]
	if m.Kind == Send {
		if !p.immediate.TrySend(nil, data, p.out.posted) {
			return false
		}
		p.out.skip()
	} else {
		f.bodyPlacer = bodyPlacer{data: data, seq: p.in.completed}
		received := p.immediate.TryRecv(nil, &f.bodyPlacer, true)
		f.bodyPlacer.data = nil
		if !received {
			return false
		}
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
		f.endUntimed(Send, p.sent, p.rank, m.Data.Len())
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
	if r := &f.unrecorded; r.number != 0 {
		f.endUntimed(Recv, r.number, r.peer, r.bytes)
		r.number = 0
	}
}

// endUntimed records a blocking send or receive that has succeeded without a transfer.
func (f *fastPath) endUntimed(kind Kind, number uint64, peer, bytes int) {
	name := observe.Recv
	if kind == Send {
		name = observe.Send
	}
	f.cfg.Log.CountMessage(kind == Send, peer, bytes, record.Mode{Eager: true}, 0)
	f.cfg.Log.AddUntimedMessage(name, number, peer, bytes)
}

// endObserved replaces endUntimed if there is an observer. The observer gets both the begin and the end event
// now. The begin event cannot be sent earlier, because the fast path may fail, and the ordinary path would then
// send a second one.
func (f *fastPath) endObserved(ctx context.Context, m *Message, number uint64, bytes int) {
	o := observe.Operation{Name: m.Name(), ID: f.ops.nextID(), Seq: number, Peer: m.Peer, Bytes: bytes, Start: f.attemptStart}
	f.cfg.Log.BeginMessage(ctx, o)

	o.End = observe.Now()
	f.cfg.Log.CountMessage(m.Kind == Send, m.Peer, bytes, record.Mode{Eager: true}, 0)
	f.cfg.Log.EndMessage(ctx, o, nil)
}
