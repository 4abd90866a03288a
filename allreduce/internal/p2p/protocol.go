package p2p

import (
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
)

// planMessage returns the header that starts o, the first queued send, or false if o has to wait.
func (p *peer) planMessage(o *op) (header, bool) {
	credit := p.window.credit()
	h := header{kind: announcePacket, tag: o.Tag, datatype: o.Type, size: o.size}

	switch {
	case !o.ready:
		return h, false
	case o.size <= p.window.lead() && o.size+messageOverhead <= credit:
		h.kind = messagePacket
		h.length = o.size
	case o.isInline(): // it waits for credit, unless p has asked for an announcement
		if o.size <= maxAttached {
			h.length = o.size
		}
		return h, p.starved
	case p.defersAnnouncement(o):
		return h, false
	case !p.route.local: // within a host, a round trip costs less than splitting the copy
		h.length = min(p.window.lead(), credit, o.size-1)
	}
	return h, true
}

// defersAnnouncement reports whether announcing o now would leave a long link idle for a round trip. That happens
// unless the announcement brings along enough data, and follows the data of the earlier messages.
func (p *peer) defersAnnouncement(o *op) bool {
	if !p.window.mayGrow() || p.route.bundles {
		return false
	}
	if newest := p.queued.last.op; newest.isInline() { // it must not wait for bulk data
		return false
	}

	// Started sends and receives share the round trip, which is better than waiting for a window that is too small.
	alone := o.transfer.blocking && o.transfer.total == 1
	if !alone && p.receivesAhead && p.window.isUndersized() {
		return false
	}

	awaitsCredit := p.window.isLow() && !p.starved
	awaitsData := !p.cleared.empty() || (p.out.bytes > 0 && !p.announced.empty())
	return awaitsCredit || awaitsData
}

// flags returns the flags for the next packet to p.
func (p *peer) flags() packetFlags {
	var flags packetFlags
	if p.window.isFull() && p.inbox.wantsMessage() { // p may be holding that message back
		flags |= flagStarved
	}
	if p.leaving && len(p.toConfirm) == 0 { // the flag fails the sends that p still has
		flags |= flagClosing
	}
	return flags
}

// needsStatus reports whether p must get a packet even if there is nothing else to send.
func (p *peer) needsStatus() bool {
	if p.sentFlags&flagEnd != 0 {
		return false
	}

	wantsMore := p.inbox.wantsMessage() || p.closing
	owesCredit := p.window.isReportDue() || (wantsMore && p.window.withholdsCredit())
	newFlags := p.flags() &^ p.sentFlags
	return owesCredit || newFlags != 0 || p.isEndDue()
}

// hasPacket reports whether there is a packet for p other than the start of a message.
func (p *peer) hasPacket() bool {
	return len(p.toConfirm) > 0 || !p.toClear.empty() || !p.cleared.empty() || p.needsStatus()
}

// isEndDue reports whether the last packet to p can be sent.
func (p *peer) isEndDue() bool {
	return (p.leaving || p.silent) && !p.hasSends() && p.toClear.empty()
}

// hasSends reports whether a send to p has packets left to begin.
func (p *peer) hasSends() bool {
	return !p.queued.empty() || !p.announced.empty() || !p.cleared.empty()
}

// mayLackMessages reports whether p, which may be nil, has not confirmed all messages to it. It does that
// with its last packet, unless it is closing, or by returning their credit.
func (p *peer) mayLackMessages() bool {
	if p == nil {
		return false
	}

	// Credit is returned when a header matches, so it says nothing about data that follows the header,
	// unless p is closing and has therefore completed its receives.
	byCredit := p.window.allCredited() && (!p.sentApart || p.closing)
	confirmed := byCredit || (p.silent && !p.closing)
	return p.hasSends() || p.dropped || !confirmed
}

// postWithData posts h, and arranges for the next h.length bytes of o to follow it.
func (p *peer) postWithData(o *op, h *header) error {
	switch {
	case h.length == 0:
		return p.addPacket(h, nil)
	case o.isInline():
		o.offset = o.size
		return p.addPacket(h, o.Data.Bytes())
	}

	if err := p.out.beginBody(o, h.length); err != nil {
		return err
	}
	return p.addPacket(h, nil)
}

// addPacket completes h with the credit and the flags, and adds it to the next packet buffer with the
// given inline data. If that has room for another packet, the caller must call postPacketBuf.
func (p *peer) addPacket(h *header, inline []byte) error {
	out := &p.out
	packet := p.packetBufs[out.nextPacketBuf(p.route)+out.filled:][:headerSize+len(inline)]
	if len(inline) > 0 {
		if err := safecopy.Copy(packet[headerSize:], inline); err != nil {
			return err
		}
	}

	if p.window.mayGrow() {
		p.window.resize()
		if p.inbox.waiting()+p.inbox.anySource.waiting() > 2 { // more than a loop of receives and a listener
			h.flags |= flagReceivesAhead
		}
	}
	h.matched = p.window.matched
	h.extra = p.window.extraIn
	h.flags |= p.flags()
	h.put(packet)
	p.noteSent(h)

	out.filled += len(packet)
	if out.filled+maxPacketSize <= p.route.packetBufSize {
		return nil
	}
	return p.postPacketBuf()
}

// postPacketBuf posts the packets in the next packet buffer.
func (p *peer) postPacketBuf() error {
	tr := transport.Request{Region: p.packetRegion, Off: p.out.nextPacketBuf(p.route), Len: p.out.filled}
	p.out.filled = 0
	return p.out.post(p.conn, tr, request{})
}

// noteSent records what p learns from h.
func (p *peer) noteSent(h *header) {
	p.window.reported = h.matched
	p.sentFlags = h.flags
}

// inject completes h with the credit and sends it with the given inline data, without a request. It reports
// whether it did.
func (p *peer) inject(h *header, inline []byte) bool {
	h.matched = p.window.matched
	h.extra = p.window.extraIn
	encoded := p.packetBufs[p.out.nextPacketBuf(p.route):][:headerSize]
	h.put(encoded)
	if p.immediate == nil || !p.immediate.TrySend(encoded, inline, p.out.posted) {
		return false
	}

	p.out.skip()
	p.noteSent(h)
	return true
}

// expectsPacket reports whether anything waits for a packet from p.
func (p *peer) expectsPacket() bool {
	return p.expectsReply() || (!p.silent && p.inbox.wantsMessage())
}

// expectsReply reports whether p owes this rank a packet: data, an answer to a send, credit, or its last one.
func (p *peer) expectsReply() bool {
	if p.silent {
		return false
	}

	forSends := !p.announced.empty() || p.exported.posted || (!p.queued.empty() && p.window.isLow())
	forEnd := p.leaving || p.closing || p.signaled
	return !p.awaitingData.empty() || forSends || forEnd
}

// takesPacket reports whether the next packet from p can be read, and is of use.
func (p *peer) takesPacket() bool {
	if in := &p.in; in.body.op != nil || in.headers > 0 || !in.hasRoom(p.route) {
		return false
	}

	// Once half of the window is used, p will return credit unasked. Nothing waits for that yet, but
	// later sends find it.
	creditIsDue := !p.silent && p.window.credit() < p.window.sizeOut()/2
	return creditIsDue || p.expectsPacket()
}

// readHeader decodes and validates the header of the first of some packets from p, and returns the length of that
// packet. It has no effect on p.
func (p *peer) readHeader(h *header, packets []byte) (int, error) {
	if err := h.parse(packets); err != nil {
		return 0, protocolError(p, "%w", err)
	}

	// The length of the message decides whether its data is inline.
	size := h.size
	if h.kind == dataPacket {
		o := p.awaitingData.head()
		awaited := o != nil && p.imported.length == 0 // no data may follow an unanswered reference
		if !awaited || !o.acceptsData(h.length) {
			return 0, protocolError(p, "received %d bytes of data that were not asked for", h.length)
		}
		size = o.size
	}
	want := headerSize
	if h.kind == referencePacket {
		want += referenceSize
	} else if size <= MaxBuffered {
		want += h.length
	}
	if len(packets) < want || (len(packets) > want && !p.route.bundles) {
		return 0, protocolError(p, "received a packet of %d bytes, want %d", len(packets), want)
	}

	// These checks bound the data that a peer can make this rank store.
	startsMessage := h.kind == messagePacket || h.kind == announcePacket
	if startsMessage && h.charge() > p.window.peerCredit() {
		return 0, protocolError(p, "received a message of %d bytes without credit", h.length)
	}
	if !p.window.acceptsReport(h.matched, h.extra) {
		return 0, protocolError(p, "received %d bytes of credit and a window of %d, with %d of %d bytes in use",
			h.matched-p.window.credited, p.window.base+h.extra, p.window.charged-p.window.credited, p.window.sizeOut())
	}
	return want, nil
}

// acceptsData reports whether the next data packet for o may have n bytes. An inline message arrives whole.
func (o *op) acceptsData(n int) bool {
	if o.isInline() && n != o.size {
		return false
	}
	return n <= o.size-o.offset
}
