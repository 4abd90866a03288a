package p2p

// This file decides whether to read the next packet from a peer, and validates its header. receive.go acts on it.
//
// A rank reads from a peer only while it expects something, such as a message for a pending receive. Reading
// all connections would slow down every poll, and a message that is read before its receive exists has to be
// stored and copied a second time.

// expectsPacket reports whether anything waits for a packet from p.
func (p *peer) expectsPacket() bool {
	listens := p.inbox.wantsMessage() && p.end.peerStillSends()
	return listens || p.expectsReply()
}

// expectsReply reports whether p owes this rank a packet: data, an answer to a send, credit, or its last one.
func (p *peer) expectsReply() bool {
	if !p.end.peerStillSends() {
		return false
	}

	awaitsAnswer := !p.announced.empty() || p.exported.posted
	awaitsCredit := !p.queued.empty() && p.credit.isLow()
	return !p.awaitingData.empty() || awaitsAnswer || awaitsCredit || p.end.awaitsPeersEnd()
}

// takesPacket reports whether the next packet from p can be read, and is of use.
func (p *peer) takesPacket() bool {
	// Requests complete in the order of their posting. The requests for the current packet's body must therefore
	// be posted before the request for the next header, and only the current header tells whether there is a body.
	if in := &p.in; in.body.op != nil || in.headers > 0 || !in.hasRoom(p.route) {
		return false
	}

	// p sends a packet to return credit once half of it is used. Read that packet even if no send is waiting for
	// credit yet, so that later sends need not wait.
	creditIsDue := p.end.peerStillSends() && p.credit.available() < p.credit.limitOut()/2
	return creditIsDue || p.expectsPacket()
}

// awaitsLane reports whether a packet from p is wanted, and no request would notice its arrival.
func (p *peer) awaitsLane() bool {
	return p.lane != nil && p.canPost() && p.in.outstanding() == 0 && p.takesPacket()
}

// readHeader decodes and validates a header from p, which rest more bytes follow, and returns how many of those belong to
// its packet. It has no effect on p.
func (p *peer) readHeader(h *header, encoded []byte, rest int) (inline int, err error) {
	if err := h.parse(encoded); err != nil {
		return 0, protocolError(p, "%w", err)
	}
	if h.kind == dataPacket && !p.awaitsData(h.length) {
		return 0, protocolError(p, "received %d bytes of data that were not asked for", h.length)
	}

	inline = p.inlineLength(h)
	if isWhole := p.lane != nil && h.kind == messagePacket && rest == h.length; isWhole {
		inline = rest
	}
	if rest < inline || (rest > inline && !p.route.bundles) {
		return 0, protocolError(p, "received a packet of %d bytes, want %d", headerSize+rest, headerSize+inline)
	}
	return inline, p.checkCredit(h)
}

// awaitsData reports whether the next data packet from p may have n bytes. It belongs to the oldest cleared receive.
func (p *peer) awaitsData(n int) bool {
	o := p.awaitingData.head()
	switch {
	case o == nil:
		return false
	case p.imported.length > 0: // p must wait for the answer to its reference
		return false
	case o.isInline() && n != o.size: // such a message arrives whole
		return false
	}
	return n <= o.size-o.offset
}

// inlineLength returns the number of bytes that follow h within its packet. Data is inline if the whole message
// has at most MaxBuffered bytes. A data packet does not state the length of its message, so that length comes
// from the receive that the packet is for.
func (p *peer) inlineLength(h *header) int {
	size := h.size
	if h.kind == dataPacket {
		size = p.awaitingData.head().size
	}

	switch {
	case h.kind == referencePacket:
		return referenceSize
	case size <= MaxBuffered:
		return h.length
	default:
		return 0
	}
}

// checkCredit returns an error if h uses or returns more credit than there is. That bounds the data that a peer can make
// this rank store.
func (p *peer) checkCredit(h *header) error {
	c := &p.credit
	startsMessage := h.kind == messagePacket || h.kind == announcePacket
	if startsMessage && h.charge() > c.availableToPeer() {
		return protocolError(p, "received a message of %d bytes without credit", h.length)
	}
	if !c.acceptsReport(h.matched, h.extra) {
		return protocolError(p, "received %d bytes of credit and a limit of %d, with %d of %d bytes in use",
			h.matched-c.credited, c.base+h.extra, c.charged-c.credited, c.limitOut())
	}
	return nil
}
