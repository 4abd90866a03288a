package p2p

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// A small message can skip the ops and the queues, which saves most of its time. That requires an idle
// Engine and, for a receive, a [transport.ImmediateConn]. The packets are the same on both paths. Like a
// small collective, such a message is recorded without times, and takes the ordinary path if there is an
// observer.
//
// If trySend or tryRecv returns false, the caller must submit the message. That also reports any error.

// immediatePeer returns the peer of m if m may skip the queues, and otherwise nil.
func (e *Engine) immediatePeer(ctx context.Context, m *Message) *peer {
	idle := len(e.active) == 0 && e.pending == 0 && !e.polling
	if !idle || e.peers == nil || m.Peer == Any || m.Data.Device() != nil || e.cfg.Recorder.Observed() {
		return nil
	}

	p := e.peers[m.Peer]
	if p == nil || p.slotsRegion == nil || p.closing || p.broken {
		return nil
	}
	if e.err != nil || e.checkUsable() != nil || ctx.Err() != nil {
		return nil
	}
	return p
}

// trySend sends m to p, and reports whether it did.
func (e *Engine) trySend(p *peer, m *Message) bool {
	size := m.Data.Len()
	if size > MaxBuffered || size+messageOverhead > e.credit(p) {
		return false
	}

	// An idle Engine has no flags to send.
	var h header
	h.kind = messagePacket
	h.matched = p.matched
	h.length = size
	h.tag = m.Tag
	h.datatype = m.Type
	h.size = size

	packet := p.slots[p.out.nextSlot():][:headerSize+size]
	h.put(packet)
	if err := safecopy.Copy(packet[headerSize:], m.Data.Bytes()); err != nil {
		return false
	}
	if sent := e.transmit(p, packet); !sent {
		return false
	}

	p.noteSent(&h)
	p.sent++
	p.charged += uint32(h.charge())
	if p.active { // the packet is only posted
		e.step()
		e.ensurePoller()
	}

	e.recordReceive()
	e.cfg.Recorder.EndedUntimed(observe.Send, p.sent, p.rank, size)
	return true
}

// transmit sends or posts packet, which is in the next slot, and reports whether it did.
func (e *Engine) transmit(p *peer, packet []byte) bool {
	if p.immediate != nil && p.immediate.TrySend(packet, p.out.posted) {
		p.out.skip()
		return true
	}

	tr := transport.Request{Region: p.slotsRegion, Off: p.out.nextSlot(), Len: len(packet)}
	if err := p.out.post(p.conn, tr, request{}); err != nil {
		return false
	}
	e.activate(p)
	return true
}

// tryRecv reads the next packet from p, and reports whether that has completed m. Otherwise it leaves the
// packet to the next step, by which time m has been submitted.
func (e *Engine) tryRecv(p *peer, m *Message) (Status, bool) {
	// For a longer message it is better to have submitted m by the time the header arrives.
	maySucceed := (m.Kind == Recv && m.Data.Len() <= MaxBuffered) || (m.Kind == RecvUpTo && m.Alloc == nil)
	if !maySucceed || p.immediate == nil || !p.stored.empty() || p.in.outstanding() > 0 {
		return Status{}, false
	}

	e.recordReceive()
	slot := p.slots[incomingSlot:]
	n, seq, received := p.immediate.TryRecv(slot)
	if !received {
		return Status{}, false
	}
	if seq != p.in.completed {
		e.setError(protocolError(p, "received request %d, want %d", seq, p.in.completed))
		return Status{}, false
	}
	p.in.skip()

	packet := slot[:n]
	var h header
	err := e.readHeader(p, &h, packet)
	status := Status{Source: p.rank, Tag: h.tag, Type: h.datatype, Bytes: h.size}
	wholeMessage := err == nil && h.kind == messagePacket && h.size <= MaxBuffered && h.flags == 0
	matches := wholeMessage && m.accepts(h.tag) && m.fits(status)
	if !matches || safecopy.Copy(m.Data.Bytes(), packet[headerSize:]) != nil {
		p.unhandled = packet
		e.activate(p)
		return Status{}, false
	}

	p.arrived++
	p.used += uint32(h.charge())
	p.matched += uint32(h.charge())
	e.noteReceived(p, &h)
	e.unrecorded = unrecordedReceive{number: p.arrived, peer: p.rank, bytes: h.size}

	if e.isCreditDue(p) {
		e.activate(p)
		e.ensurePoller()
	}
	return status, true
}

// An unrecordedReceive has completed, but is not in the flight record yet. Its caller may be about to
// answer, so recording it waits until the answer has left, or until anything else happens.
type unrecordedReceive struct {
	number      uint64 // 0 if there is none
	peer, bytes int
}

// recordReceive records e.unrecorded.
func (e *Engine) recordReceive() {
	if r := &e.unrecorded; r.number != 0 {
		e.cfg.Recorder.EndedUntimed(observe.Recv, r.number, r.peer, r.bytes)
		r.number = 0
	}
}
