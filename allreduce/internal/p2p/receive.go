package p2p

import (
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// incomingSlot is the offset in peer.slots of the slot for headers from the peer.
const incomingSlot = sendSlots * slotSize

// wantsMessage reports whether a receive or probe could match a new message from p.
func (e *Engine) wantsMessage(p *peer) bool { return !p.unmatched.empty() || !e.anySource.empty() }

// expectsPacket reports whether anything waits for a packet from p.
func (e *Engine) expectsPacket(p *peer) bool {
	if p.silent {
		return false
	}

	forReceives := e.wantsMessage(p) || !p.awaitingData.empty()
	forSends := !p.announced.empty() || p.exported.posted || (!p.queued.empty() && e.credit(p) < maxInlineCharge)
	forEnd := e.closing || p.closing || p.rang
	return forReceives || forSends || forEnd
}

// postReceives posts the fragments of the current packet from p, and the next header if one is of use.
func (e *Engine) postReceives(p *peer) error {
	in := &p.in
	if err := e.postBody(p, in); err != nil {
		return err
	}
	if in.body.op != nil || in.headers > 0 || !in.hasRoom(p.route) {
		return nil
	}

	// Once half of the window is used, p will return credit unasked. Nothing waits for that yet, but
	// later sends find it.
	creditIsDue := !p.silent && e.credit(p) < e.window/2
	if !e.expectsPacket(p) && !creditIsDue {
		return nil
	}
	tr := transport.Request{Region: p.slotsRegion, Off: incomingSlot, Len: slotSize}
	return in.post(p.conn, tr, request{})
}

// completeReceive handles c, the completion of the oldest request from p.
func (e *Engine) completeReceive(p *peer, c *transport.Completion) error {
	seq := p.in.completed
	r := p.in.pop()
	if c.Seq != seq {
		return protocolError(p, "received request %d, want %d", c.Seq, seq)
	}
	if r.op == nil {
		return e.handlePacket(p, p.slots[incomingSlot:][:c.N])
	}

	if c.N != r.n {
		return protocolError(p, "received a fragment of %d bytes, want %d", c.N, r.n)
	}
	if r.bounce != nil {
		if err := e.emptyBounce(&r); err != nil {
			return err
		}
	} else if r.op.Data.Device() != nil {
		r.op.unflushed = true
	}
	e.countActivity(p)
	e.release(r.op)
	return nil
}

// handlePacket acts on a header from p, and on the inline data behind it.
func (e *Engine) handlePacket(p *peer, packet []byte) error {
	var h header
	if err := e.readHeader(p, &h, packet); err != nil {
		return err
	}
	inline := packet[headerSize:]

	var err error
	switch h.kind {
	case messagePacket, announcePacket:
		err = e.handleMessage(p, &h, inline)
	case clearPacket:
		err = e.handleClear(p, &h)
	case dataPacket:
		err = e.handleData(p, h.length, inline)
	case referencePacket:
		err = e.handleReference(p, h.size, inline)
	case copiedPacket, refusedPacket:
		err = e.handleAnswer(p, h.kind)
	}
	if err != nil {
		return err
	}

	e.noteReceived(p, &h)
	return nil
}

// acceptsData reports whether the next data packet for o may have n bytes. An inline message arrives whole.
func (o *op) acceptsData(n int) bool {
	if o.isInline() && n != o.size {
		return false
	}
	return n <= o.size-o.offset
}

// readHeader decodes and validates the header of a packet from p. It has no effect on p.
func (e *Engine) readHeader(p *peer, h *header, packet []byte) error {
	if err := h.parse(packet); err != nil {
		return protocolError(p, "%w", err)
	}

	// The length of the message decides whether its data is inline.
	size := h.size
	if h.kind == dataPacket {
		o := p.awaitingData.head
		awaited := o != nil && p.imported.length == 0 // no data may follow an unanswered reference
		if !awaited || !o.acceptsData(h.length) {
			return protocolError(p, "received %d bytes of data that were not asked for", h.length)
		}
		size = o.size
	}
	want := headerSize
	if h.kind == referencePacket {
		want += referenceSize
	} else if size <= MaxBuffered {
		want += h.length
	}
	if len(packet) != want {
		return protocolError(p, "received a packet of %d bytes, want %d", len(packet), want)
	}

	// These checks bound the memory that a peer can make this rank allocate.
	startsMessage := h.kind == messagePacket || h.kind == announcePacket
	if startsMessage && int(p.used-p.reported)+h.charge() > e.window {
		return protocolError(p, "received a message of %d bytes without credit", h.length)
	}
	if returned := h.matched - p.credited; returned > p.charged-p.credited {
		return protocolError(p, "received %d bytes of credit that were never used", returned)
	}
	return nil
}

// noteReceived acts on the credit and the flags of h.
func (e *Engine) noteReceived(p *peer, h *header) {
	e.countActivity(p)
	p.credited = h.matched
	p.starved = h.flags&flagStarved != 0

	if h.flags&flagClosing != 0 {
		e.stopSending(p, nil)
	}
	if h.flags&flagEnd != 0 {
		e.stopReceiving(p)
	}
}

// handleMessage passes a new message to the receive that waits for it, or else stores it.
func (e *Engine) handleMessage(p *peer, h *header, inline []byte) error {
	p.arrived++
	p.used += uint32(h.charge())

	r := e.findReceive(p, h.tag)
	if r == nil || !e.eventCompleted(r) {
		return e.store(p, h, inline)
	}

	e.unmatchedListOf(r).remove(r)
	status := Status{Source: p.rank, Tag: h.tag, Type: h.datatype, Bytes: h.size}
	if err := e.match(r, status, p.arrived); err != nil {
		return err
	}
	p.matched += uint32(h.charge())

	if err := e.receiveData(r, h.length, inline); err != nil {
		return err
	}
	e.requestRest(r, h.kind == announcePacket)
	return nil
}

// store keeps a new message in memory of the Engine.
func (e *Engine) store(p *peer, h *header, inline []byte) error {
	if p.stored.len >= maxAnnounced+e.window/messageOverhead {
		return protocolError(p, "received more than %d messages that wait for a receive", p.stored.len)
	}

	m := e.newOp()
	m.buffer = e.pool.get(h.length) // readHeader has checked the length against the window
	m.Message = Message{Kind: stored, Peer: p.rank, Tag: h.tag, Type: h.datatype, Data: mem.Bytes(m.buffer)}
	m.peer = p
	m.number = p.arrived
	m.size = h.size
	m.announced = h.kind == announcePacket
	m.charge = h.charge()

	if err := e.receiveData(m, h.length, inline); err != nil {
		return err
	}
	return e.offer(m)
}

// receiveData directs the n bytes of data of the current packet to o, a receive or a stored message.
func (e *Engine) receiveData(o *op, n int, inline []byte) error {
	switch {
	case n == 0:
		return nil
	case !o.isInline():
		return e.beginBody(&o.peer.in, o, n)
	}

	o.offset = n
	if o.device == nil {
		return safecopy.Copy(o.Data.Bytes(), inline)
	}

	// The next header overwrites the slot, and the GPU may not have read it by then.
	o.buffer = e.pool.get(n)
	copy(o.buffer, inline)
	return e.copy(o, o.Data, mem.Bytes(o.buffer))
}

// requestRest continues a receive that has taken the first packet of its message.
func (e *Engine) requestRest(r *op, announced bool) {
	if !announced {
		e.release(r)
		return
	}
	r.peer.toClear.push(r)
	e.activate(r.peer)
}

// handleClear lets the announced send that h names continue.
func (e *Engine) handleClear(p *peer, h *header) error {
	for o := p.announced.head; o != nil; o = o.next {
		if o.number == h.number {
			o.byReference = h.flags&flagPeerAccess != 0 && e.suitsPeerAccess(o)
			p.announced.remove(o)
			p.cleared.push(o)
			e.beginData(o)
			return nil
		}
	}
	return protocolError(p, "message %d was cleared, but is not announced", h.number)
}

// handleData passes a data packet with n bytes to the receive that was cleared first.
func (e *Engine) handleData(p *peer, n int, inline []byte) error {
	r := p.awaitingData.head
	if err := e.receiveData(r, n, inline); err != nil {
		return err
	}

	if r.offset == r.size {
		p.awaitingData.pop()
		e.release(r)
	}
	return nil
}
