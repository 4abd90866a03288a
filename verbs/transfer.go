//go:build linux && cgo

package verbs

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// This file implements the credit protocol. An RDMA write needs the address of its destination, so
// each transfer starts at the receiver:
//
//	sender                                                      receiver
//
//	PostSend: queued                                            PostRecv: queued
//	handleMessage       <--- msgCredit (address, key, length)   appendCredits: advertised
//	appendSends: posted ---- RDMA write of the payload ------>  (unnoticed by the CPU)
//	                    ---- msgPayload (length, Seq, Tag) -->  handleMessage: complete
//	handleWC: complete  <--- ACK from the NIC ----------------
//
// A send may be posted before or after its credit arrives. The sender pairs the two with transport.Matches
// (queue.go), which usually means in posting order.
//
// A notification does not say which credit the sender has used. The receiver works that out by applying
// transport.Matches to its advertised receives. It finds the same pair as the sender, because credits and
// notifications both carry the Seq and Ahead of their requests, and the QP delivers them in order.
//
// If the payload is longer than the buffer in the credit, the sender skips the write and sends msgTruncated
// instead of msgPayload. The connection then fails with transport.ErrTruncated: at the receiver when
// msgTruncated arrives, and at the sender when the NIC acknowledges it.
//
// An RDMA write with immediate data cannot replace the notification. The immediate data has only 32 bits, and
// a message needs both a Seq and a Tag.

const (
	// maxBatch is the maximum number of work requests (WRs) posted in one call.
	maxBatch = 32
	// wrsPerSend counts the RDMA write and the notification.
	wrsPerSend = 2
	// signalInterval limits the runs of unsignaled messages: of this many in a row, at least one is signaled.
	signalInterval = maxBatch / 2
	// maxSendWR is the size of the QP's send queue, which takes locked memory. If the queue is full, further
	// WRs wait until the peer's NIC has acknowledged earlier ones. That cannot deadlock even if the peer's
	// process is busy, because the peer has already posted a buffer for every message.
	maxSendWR = 256
)

// hasRoom reports whether count more WRs can be added to the batch, which has n so far. They must fit both in
// c.wrs and in the QP's send queue. One entry of the send queue is kept free for the watchdog's probe.
func (c *conn) hasRoom(n, count int) bool {
	return n+count <= maxBatch && int(c.issued-c.retired)+count < maxSendWR
}

// issueWR takes the next entry of the send queue and returns the ID for its WR.
func (c *conn) issueWR(kind requestKind) uint64 {
	c.issued++
	return c.requestID(kind, int(c.issued))
}

// advance posts the credits and sends that are ready to the QP, while it has room.
func (c *conn) advance() {
	for c.established && c.err == nil {
		n := c.appendCredits(0)
		n = c.appendSends(n)
		if n == 0 {
			return
		}
		c.postWRs(n)
	}
}

// appendCredits adds a credit to c.wrs[:n] for each receive that has not been advertised, up to
// maxBatch. It returns the new length.
func (c *conn) appendCredits(n int) int {
	for c.advertised < c.recvs.Len() && c.hasRoom(n, 1) {
		p := c.recvs.At(c.advertised)
		credit := message{kind: msgCredit, ahead: p.Ahead, seq: p.Seq, n: uint32(p.Len)}
		if p.Len > 0 {
			credit.addr = p.address()
			credit.rkey = p.region.mrs[c.rail.index].RKey
		}

		c.setMessageWR(n, credit, wrCredit)
		n++
		c.advertised++
	}
	return n
}

// appendSends adds the WRs of sends that have a credit to c.wrs[:n], up to maxBatch. It returns the
// new length.
func (c *conn) appendSends(n int) int {
	for c.posted < c.sends.Len() && c.hasRoom(n, wrsPerSend) {
		p := c.sends.At(c.posted)
		notification := message{kind: msgPayload, ahead: p.Ahead, seq: p.Seq, tag: p.Tag, n: uint32(p.Len)}

		switch {
		case p.truncated():
			notification.kind = msgTruncated
		case p.Len > 0:
			// The write is unsignaled, since the completion of the notification implies its own.
			c.wrs[n] = ibv.WR{
				ID:     c.issueWR(wrPayload),
				Local:  p.address(),
				Remote: p.credit.addr,
				Length: uint32(p.Len),
				LKey:   p.region.mrs[c.rail.index].LKey,
				RKey:   p.credit.rkey,
			}
			n++
		}

		c.setMessageWR(n, notification, wrPayload)
		n++
		c.posted++
	}
	return n
}

// setMessageWR makes c.wrs[i] a send of m. The send is inline, which means that posting copies the
// message, so c.inlineData needs no registration and can be reused at once.
func (c *conn) setMessageWR(i int, m message, kind requestKind) {
	// A notification is always signaled, because its completion is what completes the caller's send. Nothing
	// waits for the completion of a credit. Some credits must be signaled anyway, because the entries of the
	// send queue are freed only when a signaled WR completes.
	c.unsignaled++
	signaled := kind == wrPayload || c.unsignaled >= signalInterval
	if signaled {
		c.countSignaledWR()
	}

	m.put(&c.inlineData[i])
	c.wrs[i] = ibv.WR{
		ID:       c.issueWR(kind),
		Local:    uint64(mem.Bytes(c.inlineData[i][:]).Address()),
		Length:   messageSize,
		Send:     true,
		Inline:   true,
		Signaled: signaled,
	}
}

// countSignaledWR records a new signaled WR, whose completion will also confirm all WRs before it.
func (c *conn) countSignaledWR() {
	c.signaled++
	c.unsignaled = 0
}

// postWRs posts c.wrs[:n] to the QP.
func (c *conn) postWRs(n int) {
	if err := c.queues.PostSend(c.wrs[:n]); err != nil {
		c.fail("post", fmt.Errorf("%w: %w", transport.ErrPeerLost, err))
	}
	c.t.armWatchdog()
}

// handleWC processes a work completion (WC) of the connection's QP.
func (c *conn) handleWC(wc *ibv.WC) {
	if c.err != nil {
		return // stale completion of a closed connection
	}
	if wc.Status != statusSuccess {
		c.handleErrorWC(wc)
		return
	}

	kind := kindOf(wc.ID)
	if kind != wrRecv { // a signaled WR of the send queue
		c.signaled--
		c.retired = uint16(numberOf(wc.ID))
		c.idleChecks = 0
	}

	// A wrCredit needs nothing more. A successful wrPayload is always a notification, because the write
	// before it is unsignaled.
	switch kind {
	case wrProbe:
		c.probing = false
	case wrPayload:
		c.handleSendWC()
	case wrRecv:
		c.handleRecvWC(wc)
	}
	c.advance()
}

// handleSendWC ends the oldest send, whose notification has reached the peer's NIC.
func (c *conn) handleSendWC() {
	if p := c.sends.At(0); p.truncated() {
		c.fail("send", fmt.Errorf("%w: %d bytes", transport.ErrTruncated, p.Len))
		return
	}
	c.completeOldestSend()
}

// handleRecvWC processes a message that has arrived in a receive buffer.
func (c *conn) handleRecvWC(wc *ibv.WC) {
	encoded := c.recvBufs.take(numberOf(wc.ID), int(wc.Bytes))
	m, err := parseMessage(encoded)
	if err != nil {
		c.fail("recv", err)
		return
	}

	// Only now may the NIC overwrite the buffer.
	if err := c.recvBufs.repost(c); err != nil {
		c.fail("recv", err)
		return
	}
	c.handleMessage(m)
}

// handleMessage processes a message from the peer. A peer that follows the protocol sends at most
// queueDepth unused credits, and only notifications that match a credit from this end.
func (c *conn) handleMessage(m message) {
	if m.kind == msgCredit && c.credits.Len() < queueDepth {
		c.matchCredit(m)
		return
	}

	i, found := c.findRecv(m)
	switch {
	case m.kind == msgPayload && found && int(m.n) <= c.recvs.At(i).Len:
		c.advertised--
		c.complete(&c.recvs, i, transport.Completion{Seq: m.seq, Tag: m.tag, N: int(m.n)})

	case m.kind == msgTruncated && found:
		c.fail("recv", fmt.Errorf("%w: got %d bytes (operation %d, tag %#x), receive buffer holds %d",
			transport.ErrTruncated, m.n, m.seq, m.tag, c.recvs.At(i).Len))

	default:
		c.fail("recv", fmt.Errorf("%w: unexpected message %+v with %d receives advertised", transport.ErrProtocol, m, c.advertised))
	}
}
