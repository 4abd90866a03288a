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

// handshakeState are the messages by which two ends connect their pairs, over the control
// connection: where each is, and then that it is ready. After them one receive stays
// posted: it ends when the peer does, or with a farewell, by which an end that fails says why.
type handshakeState struct {
	region transport.MemoryRegion
	psn    uint32
}

// The ids of requests on the control connection, in a conn's idOf as the purpose.
const (
	ctrlRecvAddress requestKind = iota
	ctrlRecvReady
	ctrlSend
	ctrlRecvCloseReason
)

// newConn makes a connection of the transport of a control connection.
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
	// Room for every completion that can be outstanding: the hot path never grows it.
	t.done.Reserve(len(t.conns) * 2 * queueDepth)
	return c, nil
}

// maxSendWR is how many a pair holds: each send takes two, and credits are reported a
// few at a time.
const maxSendWR = 3*queueDepth + 2*maxBatch

// open makes the pair and greets the peer.
func (c *conn) open() (err error) {
	r := c.t.rails[c.rail]
	if maxConns := r.cqSize / (maxSendWR + numRecvBuffers); c.t.liveConns(c.rail) > maxConns {
		return fmt.Errorf("%w: device %v has room for the completions of %d connections; use more devices, or fewer connections per neighbour",
			transport.ErrNotSupported, r.port, maxConns)
	}
	if c.qp, err = r.pd.CreateQP(r.cq, maxSendWR, numRecvBuffers, messageSize); err != nil {
		return c.t.addMemlockHint(err, 0)
	}
	c.t.connecting++
	if c.qp.MaxInline < messageSize {
		return fmt.Errorf("%w: device %v takes messages of %d bytes at once, %d are needed", transport.ErrNotSupported, r.port, c.qp.MaxInline, messageSize)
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

// request is for the i-th of the four places for greetings.
func (g *handshakeState) request(c *conn, i int, id requestKind) transport.Request {
	return transport.Request{Region: g.region, Off: i * qpInfoSize, Len: qpInfoSize, ID: c.requestID(id, 0)}
}

func (c *conn) sendQPInfo(i int, info qpInfo) error {
	r := c.handshake.request(c, i, ctrlSend)
	info.put(r.Region.Memory().Bytes()[r.Off:])
	return c.control.PostSend(r)
}

// handleControl takes what the control connection has completed.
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
			err = fmt.Errorf("%w: greeted twice", transport.ErrProtocol)
		}
		if err == nil {
			c.established = true
			c.t.connecting--
			err = c.control.PostRecv(transport.Request{Region: c.handshake.region, Off: closeReasonOffset, Len: maxCloseReason, ID: c.requestID(ctrlRecvCloseReason, 0)})
		}
		c.advance()
	case ctrlRecvCloseReason:
		text := c.handshake.region.Memory().Bytes()[closeReasonOffset:][:done.N]
		c.controlErr = fmt.Errorf("%w: its end of the connection failed: %s", transport.ErrPeerLost, bytes.ToValidUTF8(text, []byte("?")))
		c.t.closing++
	}
	if err != nil {
		c.fail("connect", err)
	}
}

// A farewell's longest text in bytes, and where the one that comes is in the greetings'
// memory; the one that goes is behind it.
const (
	maxCloseReason    = 512
	closeReasonOffset = 4 * qpInfoSize
)

// sendCloseReason tells the peer why this end fails, if the control connection still can. Without
// it the peer would take the end for one on purpose.
func (c *conn) sendCloseReason(cause error) {
	if c.handshake.region == nil || errors.Is(cause, transport.ErrClosed) {
		return
	}
	n := copy(c.handshake.region.Memory().Bytes()[closeReasonOffset+maxCloseReason:], cause.Error())
	_ = c.control.PostSend(transport.Request{Region: c.handshake.region, Off: closeReasonOffset + maxCloseReason, Len: n, ID: c.requestID(ctrlSend, 0)})
	_, _ = c.t.control.Poll(nil) // Close gives up what is only queued
}

func (c *conn) receivedQPInfo(i, n int) (qpInfo, error) {
	return parseQPInfo(c.handshake.region.Memory().Bytes()[i*qpInfoSize:][:n])
}

// connect makes the pair one end of the connection with the peer's.
func (c *conn) connect(info *qpInfo) error {
	r := c.t.rails[c.rail]
	l := ibv.ConnectParams{GID: info.gid, DestQPNum: info.qpn, SendPSN: c.handshake.psn, ReceivePSN: info.psn, MTU: min(r.state.MTU, uint32(info.mtu)), LID: info.lid,
		Port: uint8(r.port.Number), GIDIndex: uint8(r.port.GIDIndex), Global: r.state.Global, TrafficClass: c.t.cfg.TrafficClass,
		Timeout: ackTimeout(c.t.id.PeerTimeout), Retries: retryCount}
	if err := c.qp.Connect(&l); err != nil {
		return fmt.Errorf("%w (from %v, GID %x, to pair %d at GID %x)", err, r.port, r.port.GID, info.qpn, info.gid)
	}
	return c.sendQPInfo(1, qpInfo{qpn: c.qp.Number, psn: c.handshake.psn, mtu: uint8(l.MTU), ready: true})
}

// retryCount is how often a device sends again what is not acknowledged. Soft-RoCE takes
// 7 for "for ever".
const retryCount = 6

// ackTimeout is how long a device waits before it sends again, so that all retries
// take no longer than the peer may be unreachable: 4.096 µs times two to the power of
// the result.
func ackTimeout(peer time.Duration) uint8 {
	if peer == 0 {
		peer = transport.DefaultPeerTimeout
	}
	t := uint8(8) // a millisecond: less ends connections that are only slow
	for t < 31 && time.Duration(4096)<<(t+1)*(retryCount+1) <= peer {
		t++
	}
	return t
}

// unwrapOpError is the cause in an error of the control transport, which names itself.
func unwrapOpError(err error) error {
	var op *transport.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}

// close gives back the greetings' memory, if the control transport is done with it.
func (g *handshakeState) close() {
	if g.region != nil {
		g.region.Close()
		g.region = nil
	}
}
