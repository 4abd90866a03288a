package p2p

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/observe"
)

// tryImmediate transfers a small message without an op, which saves most of its time, and reports
// whether it did. That requires a [transport.ImmediateConn] on which nothing else is happening. Otherwise
// the caller must submit m, which also reports any error that occurred here.
//
// The packets are the same on both paths. Like a small collective, the message is recorded without
// times, and is left to the ordinary path if there is an observer.
func (e *Engine) tryImmediate(ctx context.Context, m *Message) (status Status, done bool) {
	idle := e.peers != nil && len(e.active) == 0 && e.pending == 0 && !e.polling
	if !idle || m.Peer == Any || m.Data.Device() != nil || e.cfg.Recorder.Observed() {
		return status, false
	}
	p := e.peers[m.Peer]
	if p == nil || p.immediate == nil || p.slots == nil || p.closing {
		return status, false
	}
	if e.err != nil || e.checkUsable() != nil || ctx.Err() != nil {
		return status, false
	}

	operation := observe.Operation{Name: m.Name(), Peer: m.Peer}
	if m.Kind == Send {
		done = e.trySend(p, m)
		operation.Seq = p.sent
		operation.Bytes = m.Data.Len()
	} else {
		status, done = e.tryRecv(p, m)
		operation.Seq = p.arrived
		operation.Bytes = status.Bytes
	}

	if done {
		e.cfg.Recorder.Ended(ctx, operation, nil)
	}
	return status, done
}

func (e *Engine) trySend(p *peer, m *Message) bool {
	size := m.Data.Len()
	h := header{kind: messagePacket, length: size, tag: m.Tag, datatype: m.Type, size: size}
	if size > MaxBuffered || h.charge() > e.credit(p) {
		return false
	}

	packet, _, err := e.encode(p, &h, m.Data.Bytes())
	if err != nil || !p.immediate.TrySend(packet, p.out.posted) {
		return false
	}

	p.out.skip()
	p.noteSent(&h)
	p.sent++
	p.charged += uint32(h.charge())
	return true
}

// tryRecv reads the next packet from p. If that is not all of m's message, it leaves the packet to the
// next step, by which time m has been submitted.
func (e *Engine) tryRecv(p *peer, m *Message) (Status, bool) {
	plainReceive := m.Kind != Probe && m.Alloc == nil
	if !plainReceive || !p.stored.empty() || p.in.outstanding() > 0 {
		return Status{}, false
	}

	slot := p.slots[incomingSlot:]
	n, seq, ok := p.immediate.TryRecv(slot)
	if !ok {
		return Status{}, false
	}
	if seq != p.in.completed {
		e.setError(protocolError(p, "received request %d, want %d", seq, p.in.completed))
		return Status{}, false
	}
	p.in.skip()

	status, done := e.deliverImmediately(p, m, slot[:n])
	if !done {
		p.unhandled = slot[:n]
	}
	if !done || e.needsStatus(p) {
		e.activate(p)
		e.ensurePoller()
	}
	return status, done
}

// deliverImmediately completes receive m with a packet from p, or has no effect on p and returns false.
func (e *Engine) deliverImmediately(p *peer, m *Message, packet []byte) (Status, bool) {
	var h header
	if err := e.readHeader(p, &h, packet); err != nil {
		return Status{}, false
	}

	status := Status{Source: p.rank, Tag: h.tag, Type: h.datatype, Bytes: h.size}
	wholeMessage := h.kind == messagePacket && h.size <= MaxBuffered && h.flags == 0
	if !wholeMessage || !m.accepts(h.tag) || !m.fits(status) {
		return Status{}, false
	}
	if err := safecopy.Copy(m.Data.Bytes(), packet[headerSize:]); err != nil {
		return Status{}, false
	}

	p.arrived++
	p.used += uint32(h.charge())
	p.matched += uint32(h.charge())
	e.noteReceived(p, &h)
	return status, true
}
