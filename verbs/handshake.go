//go:build linux && cgo

package verbs

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// handshakeState holds the state of QP setup. Each side sends two qpInfo messages over the control
// connection: first its address, then a ready notification. Afterward, one receive stays posted to
// detect a disconnect or to receive the peer's close reason.
type handshakeState struct {
	region transport.MemoryRegion // four qpInfo slots, then two close reasons
	psn    uint32                 // initial packet sequence number
}

// Kinds of requests on the control connection.
const (
	ctrlRecvAddress requestKind = iota
	ctrlRecvReady
	ctrlSend
	ctrlRecvCloseReason
)

// newConn starts QP setup over control and takes ownership of it. Setup finishes during later
// polls; requests posted in the meantime are queued.
func (t *Transport) newConn(control transport.Conn) (transport.Conn, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	peer := control.Peer()
	if t.closed {
		control.Close()
		return nil, t.opError("connect", peer.Rank, transport.ErrClosed)
	}
	c := &conn{t: t, index: len(t.conns), peer: peer, rail: peer.Lane % len(t.rails), control: control,
		errQueueFull: t.opError("post", peer.Rank, transport.ErrQueueFull)}
	t.conns = append(t.conns, c)
	if err := c.open(); err != nil {
		c.fail("connect", err)
		return nil, c.err
	}
	// Reserve space for all possible completions so that the hot path never allocates.
	t.done.Reserve(len(t.conns) * 2 * queueDepth)
	return c, nil
}

// maxSendWR is the send queue size: two WRs per send, one per credit, and slack for unsignaled
// credits.
const maxSendWR = 3*queueDepth + 2*maxBatch

// open creates the QP and sends its address to the peer.
func (c *conn) open() (err error) {
	r := c.t.rails[c.rail]
	if maxConns := r.cqSize / (maxSendWR + numRecvBuffers); c.t.liveConns(c.rail) > maxConns {
		return fmt.Errorf("%w: the completion queue of device %v supports at most %d connections; "+
			"use more devices or fewer connections per peer",
			transport.ErrNotSupported, r.port, maxConns)
	}
	if c.qp, err = r.pd.CreateQP(r.cq, maxSendWR, numRecvBuffers, messageSize); err != nil {
		return c.t.addMemlockHint(err, 0)
	}
	c.t.connecting++
	if c.qp.MaxInline < messageSize {
		return fmt.Errorf("%w: device %v supports %d bytes of inline data, need %d",
			transport.ErrNotSupported, r.port, c.qp.MaxInline, messageSize)
	}
	if err := c.qp.Init(r.port.Number); err != nil {
		return err
	}
	if err := c.recvBufs.open(c, r.pd); err != nil {
		return err
	}
	buffer := make([]byte, 4*qpInfoSize+2*maxCloseReason)
	if c.handshake.region, err = c.t.control.Register(mem.Bytes(buffer)); err != nil {
		return err
	}
	for i, id := range []requestKind{ctrlRecvAddress, ctrlRecvReady} {
		if err := c.control.PostRecv(c.handshake.request(c, 2+i, id)); err != nil {
			return err
		}
	}
	gid, err := r.device.QueryGID(r.port.Number, r.port.GIDIndex)
	if err != nil {
		return err
	}
	c.handshake.psn = rand.Uint32() & (1<<24 - 1)
	return c.sendQPInfo(0, qpInfo{qpn: c.qp.Number, psn: c.handshake.psn, gid: gid, lid: r.state.LID, mtu: uint8(r.state.MTU)})
}

// request returns a control request for qpInfo slot i. Slots 0 and 1 are for sending, 2 and 3 for
// receiving.
func (h *handshakeState) request(c *conn, i int, id requestKind) transport.Request {
	return transport.Request{Region: h.region, Off: i * qpInfoSize, Len: qpInfoSize, ID: c.requestID(id, 0)}
}

func (c *conn) sendQPInfo(i int, info qpInfo) error {
	r := c.handshake.request(c, i, ctrlSend)
	info.put(r.Region.Memory().Bytes()[r.Off:])
	return c.control.PostSend(r)
}

// handleControl processes a completion of the control connection.
func (c *conn) handleControl(done *transport.Completion) {
	if c.err != nil {
		return
	}
	if done.Err != nil {
		if c.controlErr == nil {
			c.controlErr = unwrapOpError(done.Err)
			c.t.closing++
		}
		return
	}
	var err error
	switch requestKind(done.ID >> 16 & 0xffff) {
	case ctrlRecvAddress:
		var info qpInfo
		if info, err = c.receivedQPInfo(2, done.N); err == nil {
			err = c.connect(&info)
		}
	case ctrlRecvReady:
		var info qpInfo
		if info, err = c.receivedQPInfo(3, done.N); err == nil && !info.ready {
			err = fmt.Errorf("%w: got a second QP address, want a ready notification", transport.ErrProtocol)
		}
		if err == nil {
			c.established = true
			c.t.connecting--
			err = c.control.PostRecv(transport.Request{
				Region: c.handshake.region,
				Off:    closeReasonOffset,
				Len:    maxCloseReason,
				ID:     c.requestID(ctrlRecvCloseReason, 0),
			})
		}
		c.advance()
	case ctrlRecvCloseReason:
		text := c.handshake.region.Memory().Bytes()[closeReasonOffset:][:done.N]
		c.controlErr = fmt.Errorf("%w: remote error: %s", transport.ErrPeerLost, bytes.ToValidUTF8(text, []byte("?")))
		c.t.closing++
	}
	if err != nil {
		c.fail("connect", err)
	}
}

// The maximum length of a close reason in bytes, and the offset of the incoming one in
// handshakeState.region. The outgoing one follows it.
const (
	maxCloseReason    = 512
	closeReasonOffset = 4 * qpInfoSize
)

// sendCloseReason makes a best-effort attempt to send cause to the peer, which would otherwise
// mistake the failure for a graceful close.
func (c *conn) sendCloseReason(cause error) {
	if c.handshake.region == nil || errors.Is(cause, transport.ErrClosed) {
		return
	}
	n := copy(c.handshake.region.Memory().Bytes()[closeReasonOffset+maxCloseReason:], cause.Error())
	_ = c.control.PostSend(transport.Request{
		Region: c.handshake.region,
		Off:    closeReasonOffset + maxCloseReason,
		Len:    n,
		ID:     c.requestID(ctrlSend, 0),
	})
	_, _ = c.t.control.Poll(nil) // flush now, since Close discards queued sends
}

func (c *conn) receivedQPInfo(i, n int) (qpInfo, error) {
	return parseQPInfo(c.handshake.region.Memory().Bytes()[i*qpInfoSize:][:n])
}

// connect connects the QP to the peer's and sends the ready notification.
func (c *conn) connect(info *qpInfo) error {
	r := c.t.rails[c.rail]
	params := ibv.ConnectParams{
		GID:          info.gid,
		LID:          info.lid,
		DestQPNum:    info.qpn,
		SendPSN:      c.handshake.psn,
		ReceivePSN:   info.psn,
		MTU:          min(r.state.MTU, uint32(info.mtu)),
		Port:         uint8(r.port.Number),
		GIDIndex:     uint8(r.port.GIDIndex),
		Global:       r.state.Global,
		TrafficClass: c.t.cfg.TrafficClass,
		Timeout:      ackTimeout(c.t.id.PeerTimeout),
		Retries:      retryCount,
	}
	if err := c.qp.Connect(&params); err != nil {
		return fmt.Errorf("%w (from %v, GID %x, to QP %d at GID %x)", err, r.port, r.port.GID, info.qpn, info.gid)
	}
	return c.sendQPInfo(1, qpInfo{qpn: c.qp.Number, psn: c.handshake.psn, mtu: uint8(params.MTU), ready: true})
}

// retryCount is the QP's retransmission limit. Soft-RoCE treats the maximum, 7, as infinite.
const retryCount = 6

// ackTimeout returns the largest local ACK timeout for which all retries fit within the peer
// timeout. The result t encodes a duration of 4.096 µs × 2^t.
func ackTimeout(peer time.Duration) uint8 {
	if peer == 0 {
		peer = transport.DefaultPeerTimeout
	}
	t := uint8(8) // at least 1 ms; shorter timeouts break connections that are merely slow
	for t < 31 && time.Duration(4096)<<(t+1)*(retryCount+1) <= peer {
		t++
	}
	return t
}

// unwrapOpError strips the control transport's OpError from err.
func unwrapOpError(err error) error {
	var op *transport.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}

// close deregisters the handshake buffer. The control connection must be closed first.
func (h *handshakeState) close() {
	if h.region != nil {
		h.region.Close()
		h.region = nil
	}
}
