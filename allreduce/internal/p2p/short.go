package p2p

import (
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/reduce"
)

// This file is the path of a short blocking message in shared memory. SendShort writes a message packet to the next slot of
// the peer's lane, and RecvShort copies it from there. Both handle only the usual case, in which the packet has no flags and
// nothing else is going on with that peer. Otherwise they have no effect, and the caller uses [Engine.Do], which also
// reports any error. The packets are the same, so the peer need not take the same path.

// SendShort sends data, which has at most MaxBuffered bytes, to the given rank, and reports whether it has done so.
func (e *Engine) SendShort(rank, tag int, datatype reduce.Type, data []byte) (sent bool) {
	e.Lock()
	if p := e.shortPeer(rank); p != nil && p.canSendShort(len(data)) {
		putShortHeader(&p.injected, p.credit.matched, tag, datatype, len(data))
		sent = p.lane.TrySend(p.injected[:], data, p.out.posted)
		if sent {
			p.out.skip()
			p.sent++
			p.credit.spend(len(data) + messageOverhead)
			p.credit.reported = p.credit.matched

			e.fast.recordReceive()
			e.cfg.Log.AddUntimedMessage(true, p.sent, rank, len(data))
		}
	}
	e.Unlock()
	return sent
}

// canSendShort reports whether a message of n bytes has credit, overtakes nothing, and needs no flags.
func (p *peer) canSendShort(n int) bool {
	return p.out.outstanding() == 0 && n+messageOverhead <= p.credit.available() && p.credit.used == p.credit.matched && !p.sentStarved
}

// RecvShort receives a message with the given tag and datatype from rank, if it fills dst and arrives within some
// microseconds. dst has at most MaxBuffered bytes. RecvShort reports whether it has received the message.
func (e *Engine) RecvShort(rank, tag int, datatype reduce.Type, dst []byte) (received bool) {
	e.Lock()
	if p := e.shortPeer(rank); p != nil && p.canRecvShort(tag) {
		e.fast.recordReceive()
		packet := p.lane.Next(e.fast.patience(), headerSize+len(dst), p.in.completed)
		e.fast.hasPolled = packet == nil
		received = p.acceptShort(packet, tag, datatype, dst)
		if received {
			e.finishShort(p, tag, len(dst))
		}
	}
	e.Unlock()
	return received
}

// canRecvShort reports whether the next packet in the lane is the first that a receive with the given tag could match, and no
// earlier receive has a claim to it.
func (p *peer) canRecvShort(tag int) bool {
	if p.in.outstanding() > 0 || !p.inbox.messages.empty() {
		return false
	}
	return !p.inbox.wantsMessage() || p.inbox.findReceive(tag) == nil
}

// acceptShort copies the data of packet to dst, and takes its credit into account, if it is the expected message.
func (p *peer) acceptShort(packet []byte, tag int, datatype reduce.Type, dst []byte) bool {
	if len(packet) != headerSize+len(dst) {
		return false
	}
	matched, ok := matchShortHeader((*[headerSize]byte)(packet), tag, datatype, len(dst))

	c := &p.credit
	charge := len(dst) + messageOverhead
	if !ok || charge > c.availableToPeer() || !c.acceptsReport(matched, 0) || safecopy.Copy(dst, packet[headerSize:]) != nil {
		return false
	}

	c.credited = matched
	c.useAndMatch(charge)
	return true
}

// finishShort follows acceptShort.
func (e *Engine) finishShort(p *peer, tag, size int) {
	p.lane.Take()
	p.in.skip()
	p.arrived++
	p.starved = false
	p.inbox.noteMatch(tag)
	e.peers.countActivity(p)
	e.fast.unrecorded = unrecordedReceive{number: p.arrived, peer: p.rank, bytes: size}

	if p.credit.isReportDue() {
		e.reportCredit(p)
	}
}

// shortPeer returns the peer of a short message to or from rank, or nil if the message has to take another path. A message that
// an observer sees needs times and events.
func (e *Engine) shortPeer(rank int) *peer {
	if rank >= len(e.peers.byRank) || e.poller.polling || e.peers.closing || e.dispatcher.stopped || e.cfg.Log.Observed() {
		return nil
	}
	p := e.peers.byRank[rank]
	if p == nil || p.lane == nil || !p.end.isOpen() || p.credit.mayGrow() {
		return nil
	}

	e.poller.calls++
	if e.dispatcher.needsPoller() && !e.fast.tryPassListeners() {
		return nil
	}
	return p
}
