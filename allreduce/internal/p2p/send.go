package p2p

import (
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// addSend queues a new send.
func (e *Engine) addSend(o *op) {
	p := o.peer
	if p.closing {
		e.setError(e.departureError(p, o))
		return
	}

	o.size = o.Data.Len()
	p.queued.push(o)
	e.prepareSend(o)
}

// prepareSend makes o ready once its event has completed and, if it will travel inline, its data is in
// host memory. The sends behind it wait meanwhile.
func (e *Engine) prepareSend(o *op) {
	if !e.eventCompleted(o) {
		e.retry(o, (*Engine).prepareSend)
		return
	}

	toSelf := o.Peer == e.cfg.Rank
	if o.Data.Device() != nil && o.isInline() && !toSelf {
		e.stage(o)
	}
	if !o.copied.done() {
		e.retry(o, (*Engine).prepareSend)
		return
	}

	o.ready = true

	// flushSends may have skipped o while it was not ready.
	stagedOrEmpty := o.device != nil && o.Data.Device() == nil
	if stagedOrEmpty {
		e.tryBuffer(o)
	}
}

// stage replaces the data of a send with a copy in host memory. A copy from a GPU is asynchronous.
func (e *Engine) stage(o *op) {
	src := o.Data
	o.buffer = e.pool.get(o.size)
	o.Data = mem.Bytes(o.buffer)
	e.setError(e.copy(o, o.Data, src))
}

// flushSends tries to transmit the sends of t, which has just been submitted, and buffers those that
// must not wait for their peers.
func (e *Engine) flushSends(t *Transfer) {
	e.claim()
	if e.ownsTransports() {
		e.step()
	}

	o := t.oldest
	for o != nil && e.err == nil {
		next := t.after(o) // first, because o may be detached
		if o.Kind == Send && o.ready && o.Data.Device() == nil {
			e.tryBuffer(o)
		}
		o = next
	}
}

// tryBuffer completes o, a ready send from host memory, with a copy of its data, if it is eligible.
func (e *Engine) tryBuffer(o *op) {
	p := o.peer
	charge := o.size + messageOverhead
	fits := o.isInline() && p.buffered+charge <= e.window
	// The caller of a blocking send to itself could not go on to receive the message.
	mustBuffer := p.rank == e.cfg.Rank && o.transfer.blocking
	if !fits && !mustBuffer {
		return
	}

	if o.buffer == nil {
		e.stage(o)
	}
	if ok := e.succeed(o); ok {
		o.charge = charge
		p.buffered += charge
	}
}

// credit returns the unused part of the window toward p.
func (e *Engine) credit(p *peer) int { return e.window - int(p.charged-p.credited) }

// planMessage returns the header that starts o, the first queued send, or false if o has to wait.
func (e *Engine) planMessage(o *op) (header, bool) {
	p := o.peer
	credit := e.credit(p)
	h := header{kind: announcePacket, tag: o.Tag, datatype: o.Type, size: o.size}

	switch {
	case !o.ready:
		return h, false
	case protocolOf(o.size, e.cfg.Size) == Eager && o.size+messageOverhead <= credit:
		h.kind = messagePacket
		h.length = o.size
	case p.announced.len == maxAnnounced:
		return h, false
	case o.isInline(): // it waits for credit, unless p has asked for an announcement
		return h, p.starved
	case !p.route.local: // within a host, a round trip costs less than splitting the copy
		h.length = min(e.eagerLimit, credit, o.size-1)
	}
	return h, true
}

// flags returns the flags for the next packet to p.
func (e *Engine) flags(p *peer) packetFlags {
	var flags packetFlags
	if e.isStarved(p) {
		flags |= flagStarved
	}
	if e.closing {
		flags |= flagClosing
	}
	return flags
}

// isStarved reports whether a receive may be waiting for a message that p holds back for lack of credit.
func (e *Engine) isStarved(p *peer) bool {
	creditAfterReport := e.window - int(p.used-p.matched)
	return creditAfterReport < maxInlineCharge && e.wantsMessage(p)
}

// isCreditDue reports whether receives have matched half a window of messages that p does not know of.
func (e *Engine) isCreditDue(p *peer) bool { return int(p.matched-p.reported) > e.window/2 }

// needsStatus reports whether p must get a packet even if there is nothing else to send.
func (e *Engine) needsStatus(p *peer) bool {
	if p.sentFlags&flagEnd != 0 {
		return false
	}

	// p cannot send an inline message with less credit than this, so it needs whatever there is.
	stalled := e.window-int(p.used-p.reported) < maxInlineCharge
	hasUnreported := p.matched != p.reported
	owesCredit := e.isCreditDue(p)
	if !owesCredit && stalled && hasUnreported {
		owesCredit = e.wantsMessage(p) || p.closing
	}

	newFlags := e.flags(p) &^ p.sentFlags
	return owesCredit || newFlags != 0 || e.isEndDue(p)
}

// hasPacket reports whether there is a packet for p other than the start of a message.
func (e *Engine) hasPacket(p *peer) bool {
	return !p.toClear.empty() || !p.cleared.empty() || e.needsStatus(p)
}

// postSends posts packets to p until it has none left or the connection is full. Clear packets and
// answers go first, because the opposite direction is idle until they arrive.
func (e *Engine) postSends(p *peer) error {
	out := &p.out
	for {
		if err := e.postBody(p, out); err != nil {
			return err
		}
		if out.body.op != nil { // the next header has to follow the whole body
			return nil
		}
		if out.headers == sendSlots || !out.hasRoom(p.route) {
			return nil
		}

		posted, err := e.postPacket(p)
		if !posted || err != nil {
			return err
		}
	}
}

// postPacket posts the header of the most urgent packet to p, and reports whether there was one.
func (e *Engine) postPacket(p *peer) (posted bool, err error) {
	if !p.toClear.empty() {
		o := p.toClear.pop()
		p.awaitingData.push(o)
		h := header{kind: clearPacket, number: o.number}
		o.byReference = o.offset == 0 && e.suitsPeerAccess(o)
		if o.byReference {
			h.flags = flagPeerAccess
		}
		return true, e.postHeader(p, &h, nil)
	}
	if p.imported.length > 0 {
		if posted, err := e.postAnswer(p); posted || err != nil {
			return posted, err
		}
	}

	if o := p.queued.head; o != nil {
		if h, ok := e.planMessage(o); ok {
			return true, e.postMessage(p, &h)
		}
	}

	if o := p.cleared.head; o != nil && o.byReference {
		if posted, err := e.postReference(o); posted || err != nil {
			return posted, err
		}
	}
	// With a second burst queued the link stays busy, and more would delay the other packets.
	if o := p.cleared.head; o != nil && !o.byReference && p.out.bytes <= maxBurst {
		return true, e.postData(p)
	}

	if !e.needsStatus(p) {
		return false, nil
	}
	h := header{kind: statusPacket}
	if e.isEndDue(p) {
		h.flags = flagEnd
	}
	return true, e.postHeader(p, &h, nil)
}

// postMessage starts the first queued send with h.
func (e *Engine) postMessage(p *peer, h *header) error {
	o := p.queued.head
	if err := e.postWithData(o, h); err != nil {
		return err
	}

	p.queued.pop()
	p.charged += uint32(h.charge())
	p.sentApart = p.sentApart || h.kind == announcePacket || !o.isInline()
	if h.kind == announcePacket {
		p.announced.push(o)
	} else {
		e.release(o)
	}
	return nil
}

// postData posts the next data packet of the first cleared send.
func (e *Engine) postData(p *peer) error {
	o := p.cleared.head
	h := header{kind: dataPacket, length: min(o.size-o.offset, maxBurst)}
	if err := e.postWithData(o, &h); err != nil {
		return err
	}

	if o.offset == o.size {
		p.cleared.pop()
		e.release(o)
	}
	return nil
}

// postWithData posts h, and arranges for the next h.length bytes of o to follow it.
func (e *Engine) postWithData(o *op, h *header) error {
	p := o.peer
	switch {
	case h.length == 0:
		return e.postHeader(p, h, nil)
	case o.isInline():
		o.offset = o.size
		return e.postHeader(p, h, o.Data.Bytes())
	}

	if err := e.beginBody(&p.out, o, h.length); err != nil {
		return err
	}
	return e.postHeader(p, h, nil)
}

// postHeader completes h with the credit and the flags, and posts it with the given inline data.
func (e *Engine) postHeader(p *peer, h *header, inline []byte) error {
	h.matched = p.matched
	h.flags |= e.flags(p)

	off := p.out.nextSlot()
	packet := p.slots[off:][:headerSize+len(inline)]
	h.put(packet)
	if len(inline) > 0 {
		if err := safecopy.Copy(packet[headerSize:], inline); err != nil {
			return err
		}
	}

	tr := transport.Request{Region: p.slotsRegion, Off: off, Len: len(packet)}
	if err := p.out.post(p.conn, tr, request{}); err != nil {
		return err
	}
	p.noteSent(h)
	return nil
}

// noteSent records what p learns from h.
func (p *peer) noteSent(h *header) {
	p.reported = h.matched
	p.sentFlags = h.flags
}

// completeSend handles the completion of the oldest request to p.
func (e *Engine) completeSend(p *peer) {
	if r := p.out.pop(); r.op != nil {
		e.countActivity(p)
		e.release(r.op)
	}
}

// sendToSelf offers the queued sends of this rank to its own receives. Each send takes the place of a
// stored message, and completes when it has been delivered, unless it is buffered earlier.
func (e *Engine) sendToSelf(p *peer) error {
	for !p.queued.empty() && p.queued.head.ready {
		o := p.queued.head
		if e.needsHostCopy(o) {
			o.ready = false
			e.stage(o)
			e.retry(o, (*Engine).prepareSend)
			return nil
		}

		p.queued.pop()
		p.arrived++
		e.countActivity(p)
		if err := e.offer(o); err != nil {
			return err
		}
	}
	return nil
}

// needsHostCopy reports whether o, a send to this rank, is on a GPU and cannot be copied straight to a
// receive.
func (e *Engine) needsHostCopy(o *op) bool {
	if o.Data.Device() == nil {
		return false
	}
	r := e.findReceive(o.peer, o.Tag)
	return r == nil || (r.device != nil && r.device != o.device)
}
