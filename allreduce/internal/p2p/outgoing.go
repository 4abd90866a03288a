package p2p

// This file decides what the next packet to a peer says, and encodes it. dispatcher.postPacket decides which kind of
// packet goes first.

import (
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
)

// planMessage returns the header that starts o, the first queued send, or false if o has to wait. It chooses between
// the protocols of the package comment.
func (p *peer) planMessage(o *op) (header, bool) {
	if !o.ready {
		return header{}, false
	}

	available := p.credit.available()
	h := header{kind: announcePacket, tag: o.Tag, datatype: o.Type, size: o.size}
	isEager := o.size <= p.credit.maxUnmatched() && o.size+messageOverhead <= available

	switch {
	case isEager:
		h.kind = messagePacket
		h.length = o.size

	case o.isInline():
		// A short message without credit waits for more, because announcing each would cost a round trip. But if p
		// has reported that it is starved, it wants a later message before it takes the stored ones, so no credit
		// will come. The message is then announced after all.
		if !p.starved {
			return header{}, false
		}
		if o.size <= maxWithAnnouncement {
			h.length = o.size
		}

	case p.defersAnnouncement(o):
		return header{}, false

	case !p.route.local:
		// Between hosts, send the first part of the data with the announcement, so that the link is busy until p
		// clears the rest. At least one byte must be left for that rest. Within a host, a round trip costs less than
		// splitting the copy.
		h.length = min(p.credit.maxUnmatched(), available, o.size-1)
	}
	return h, true
}

// defersAnnouncement reports whether the announcement of o, a long message, should wait. On a long link, the
// data that an announcement brings along has to keep the link busy for the round trip until the clear packet
// arrives. So the announcement waits until there is credit for enough data, and until the data of earlier
// messages has been posted.
func (p *peer) defersAnnouncement(o *op) bool {
	isLongLink := p.credit.mayGrow() && !p.route.bundles // with bundles, announcements share their round trip
	if !isLongLink {
		return false
	}

	// Messages are announced in order, and a short one behind o must not wait for bulk data.
	if newest := p.queued.last.op; newest.isInline() {
		return false
	}

	// If the sender has started several sends and p several receives, announcing them all at once costs only one
	// round trip. While the credit limit is still too low to fill the link, that is faster than waiting for
	// credit.
	isAlone := o.transfer.blocking && o.transfer.total == 1 // o is too long to be buffered, so it has a transfer
	if !isAlone && p.receivesAhead && p.credit.isUndersized() {
		return false
	}

	awaitsCredit := p.credit.isLow() && !p.starved
	followsData := !p.cleared.empty() || (p.out.bytes > 0 && !p.announced.empty())
	return awaitsCredit || followsData
}

// hasSends reports whether a send to p has packets left to begin.
func (p *peer) hasSends() bool {
	return !p.queued.empty() || !p.announced.empty() || !p.cleared.empty()
}

// hasPacket reports whether there is a packet for p other than the start of a message.
func (p *peer) hasPacket() bool {
	return len(p.toConfirm) > 0 || !p.toClear.empty() || !p.cleared.empty() || p.needsStatus()
}

// needsStatus reports whether p must get a packet even if there is nothing else to send. Every packet carries this
// rank's credit and flags, and a status packet carries nothing else.
func (p *peer) needsStatus() bool {
	if p.end.hasEnded() {
		return false
	}

	flags := p.flags()
	becameStarved := flags&flagStarved != 0 && !p.sentStarved
	beganClosing := flags&flagClosing != 0 && p.end.owesAnnouncement()
	return p.owesCredit() || becameStarved || beganClosing || p.isEndDue()
}

// owesCredit reports whether credit has to be returned now, instead of with the next packet.
func (p *peer) owesCredit() bool {
	// p may be holding back messages for lack of credit. That matters if a receive here wants a message. It also
	// matters if p is closing, because p cannot end the connection before its buffered messages have left.
	needsMessages := p.inbox.wantsMessage() || !p.end.peerStillReceives()
	return p.credit.isReportDue() || (needsMessages && p.credit.holdsUpSender())
}

// flags returns flagStarved and flagClosing, as far as they apply to the next packet to p.
func (p *peer) flags() packetFlags {
	var flags packetFlags

	// Unwanted messages have used up the credit, so p may be holding back the wanted one.
	if p.credit.isExhausted() && p.inbox.wantsMessage() {
		flags |= flagStarved
	}

	// flagClosing makes p fail its incomplete sends. If this rank has received some of those messages and has yet
	// to confirm them, the flag must wait for the confirmations.
	if p.end.isClosing() && len(p.toConfirm) == 0 {
		flags |= flagClosing
	}
	return flags
}

// isEndDue reports whether the last packet to p can be sent.
func (p *peer) isEndDue() bool { return p.end.owesEnd() && !p.hasSends() && p.toClear.empty() }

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

// addPacket completes h with the credit and the flags, and adds it to the next packet buffer with the given inline
// data. It posts that buffer once no further packet is certain to fit, which without bundles is at once. Otherwise
// p.out.filled is positive afterward, and the caller must call postPacketBuf when it has added all its packets.
func (p *peer) addPacket(h *header, inline []byte) error {
	out := &p.out
	start := out.nextPacketBuf(p.route) + out.filled
	packet := p.packetBufs[start:][:headerSize+len(inline)]
	if len(inline) > 0 {
		if err := safecopy.Copy(packet[headerSize:], inline); err != nil {
			return err
		}
	}

	if p.credit.mayGrow() {
		p.credit.resize()
		if p.hasReceivesAhead() {
			h.flags |= flagReceivesAhead
		}
	}
	h.matched = p.credit.matched
	h.extra = p.credit.extraIn
	h.flags |= p.flags()
	h.put(packet)

	p.credit.reported = h.matched
	p.sentStarved = h.flags&flagStarved != 0
	p.end.sent(h.flags)

	out.filled += len(packet)
	if hasRoom := out.filled+maxPacketSize <= p.route.packetBufSize; hasRoom {
		return nil
	}
	return p.postPacketBuf()
}

// hasReceivesAhead reports whether the program seems to start receives from p in advance, because more of them
// are pending than a program with only blocking calls would typically have.
func (p *peer) hasReceivesAhead() bool {
	const withoutStarting = 2 // one blocking receive in a loop, and one that waits for a stop message
	return p.inbox.waiting()+p.inbox.anySource.waiting() > withoutStarting
}

// postPacketBuf posts the packets in the next packet buffer.
func (p *peer) postPacketBuf() error {
	tr := transport.Request{Region: p.packetRegion, Off: p.out.nextPacketBuf(p.route), Len: p.out.filled}
	p.out.filled = 0
	return p.out.post(p.conn, tr, request{})
}
