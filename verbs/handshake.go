//go:build linux && cgo

package verbs

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// handshakeState holds the state of QP setup. Both ends do the same. Each sends three messages over the
// control connection, and sends the second and the third in response to the peer's previous message:
//
//   - The offer lists the rails of this end, so that both can select the rail for the connection.
//   - The address identifies this end's new QP.
//   - Ready says that this end has connected its QP to the peer's.
//
// The states of one end are:
//
//	    | beginHandshake: send the offer
//	    v
//	waiting for the offer (no QP)
//	    | handleOffer: select the rail, create the QP, send its address
//	    v
//	waiting for the address (QP in INIT)
//	    | handleAddress
//	    v
//	connectQP ---- timeout ----> stalled
//	    |     <-- retryStalled --
//	    | send ready
//	    v
//	connected (QP in RTS)
//	    | establish, once the peer's ready has arrived, which may be earlier
//	    v
//	established
//
// Nothing is sent on the QP before the peer is ready, since the peer's QP would drop the packets. After the
// handshake, one receive stays posted on the control connection to detect a disconnect.
//
// An end that fails sends the text of its error, the close reason, before it closes the control connection. A
// close reason may therefore arrive in place of any message.
type handshakeState struct {
	region transport.MemoryRegion // an outgoing and an incoming buffer for each step
	active bool                   // counted in verbsTransport.connecting
	offer  topo.Offer             // the one sent by this end
	params ibv.ConnectParams      // filled in by sendAddress and handleAddress

	connected     bool // this end's QP is connected
	peerConnected bool // the peer has sent ready

	// While stalled, the times of the next attempt and of the last possible one.
	retryAt    time.Time
	retryUntil time.Time
}

// close deregisters the handshake buffer. The control connection must be closed first.
func (h *handshakeState) close() {
	if h.region != nil {
		h.region.Close()
		h.region = nil
	}
}

// The messages on the control connection, in order. Each is sent with its step as the tag.
const (
	stepOffer = iota
	stepAddress
	stepReady
	stepCloseReason
	numSteps
)

const (
	bufsPerStep       = 2 // indexed by ctrlSend and ctrlRecv
	controlBufferSize = numSteps * bufsPerStep * topo.MaxControlMessage
)

// beginHandshake posts the receives of all steps and sends the offer.
func (c *conn) beginHandshake() error {
	t := c.t
	h := &c.handshake
	h.active = true
	t.connecting++

	buffer, err := t.control.Register(mem.Bytes(make([]byte, controlBufferSize)))
	if err != nil {
		return err
	}
	h.region = buffer

	for step := range numSteps {
		request, _ := c.controlRequest(ctrlRecv, step)
		if err := c.control.PostRecv(request); err != nil {
			return err
		}
	}

	h.offer = topo.NewOffer(t.cfg.CrossNIC, t.assigned, c.peer.Index)
	return c.sendControl(stepOffer, h.offer.Encode())
}

// endHandshake records that setup has succeeded or failed. It may be called more than once.
func (c *conn) endHandshake() {
	if c.handshake.active {
		c.handshake.active = false
		c.t.connecting--
	}
}

// handleControl processes a completion of the control connection.
func (c *conn) handleControl(done *transport.Completion) {
	if c.err != nil {
		return
	}

	// The control connection has ended. Do not fail the conn yet, because the CQ may still hold the peer's last
	// messages; see the draining state of conn. Every outstanding control request reports an error now. Keep
	// deferredErr if it is set, because it holds the first of these errors or the peer's close reason.
	if done.Err != nil {
		if c.deferredErr == nil {
			c.deferredErr = unwrapOpError(done.Err)
		}
		c.t.draining = true
		return
	}
	if kindOf(done.ID) == ctrlSend {
		return // the buffer is never reused, so nothing waits for a send
	}

	// Receives match in posting order, so a close reason lands in the buffer of whichever step was next.
	step := numberOf(done.ID)
	_, buf := c.controlRequest(ctrlRecv, step)
	received := buf[:done.N]
	if done.Tag == stepCloseReason || step == stepCloseReason {
		// The reason replaces an earlier error, which can only say that the connection has ended.
		reason := bytes.ToValidUTF8(received, []byte("?"))
		c.deferredErr = fmt.Errorf("%w: remote error: %s", transport.ErrPeerLost, reason)
		c.t.draining = true
		return
	}

	if c.deferredErr != nil {
		return // the connection is about to fail
	}
	if err := c.handleStep(step, received); err != nil {
		c.fail("connect", err)
	}
}

// handleStep processes the peer's message for a step of the handshake.
func (c *conn) handleStep(step int, received []byte) error {
	if step == stepOffer {
		return c.handleOffer(received)
	}

	info, err := parseQPInfo(received)
	if err != nil {
		return err
	}
	switch {
	case step == stepAddress && !info.ready:
		return c.handleAddress(info)
	case step == stepReady && info.ready:
		c.handshake.peerConnected = true
		c.establish()
		return nil
	default:
		return fmt.Errorf("%w: QP handshake messages are out of order", transport.ErrProtocol)
	}
}

// handleOffer creates the QP on the rail that follows from the two offers, and sends its address.
func (c *conn) handleOffer(received []byte) error {
	remote, err := topo.ParseOffer(received)
	if err != nil {
		return err
	}

	leads := c.t.id.Rank < c.peer.Rank // see topo.SelectRail
	railIndex := topo.SelectRail(c.handshake.offer, remote, leads, c.t.assigned.Order)
	if err := c.createQP(railIndex); err != nil {
		return err
	}
	return c.sendAddress()
}

// createQP creates the QP on a rail, moves it to INIT and posts its receive buffers. If it fails,
// destroyQP releases what it has created.
func (c *conn) createQP(railIndex int) error {
	r, err := c.t.openRail(railIndex)
	if err != nil {
		return err
	}
	c.rail = r

	c.cq, err = r.availableCQ()
	if err != nil {
		return c.t.addMemlockHint(err, unknownSize)
	}
	c.qp, err = r.pd.CreateQP(c.cq.CQ, maxSendWR, numRecvBuffers, messageSize)
	if err != nil {
		return c.t.addMemlockHint(err, unknownSize)
	}
	c.queues = c.qp
	c.cq.free-- // only now that c.qp is set, because destroyQP undoes this only if there is a QP

	if c.qp.MaxInline < messageSize {
		return fmt.Errorf("%w: device %v supports %d bytes of inline data, need %d",
			transport.ErrNotSupported, r.port, c.qp.MaxInline, messageSize)
	}
	if err := c.qp.Init(r.port.Number, r.port.PKeyIndex); err != nil {
		return err
	}

	if err := c.registerQueuedRequests(); err != nil {
		return err
	}
	return c.recvBufs.open(c, r.pd)
}

// registerQueuedRequests registers the buffers of requests that were posted before the rail was known.
func (c *conn) registerQueuedRequests() error {
	for _, q := range []*requestQueue{&c.unmatched, &c.recvs} {
		for i := range q.Len() {
			if err := c.register(q.At(i)); err != nil {
				return err
			}
		}
	}
	return nil
}

// sendAddress sends the address of the QP, and sets the local half of the connection parameters.
func (c *conn) sendAddress() error {
	params, address, err := c.rail.localParams(&c.t.cfg, c.t.id.PeerTimeout)
	if err != nil {
		return err
	}
	c.handshake.params = params
	address.qpn = c.qp.Number
	return c.sendQPInfo(stepAddress, address)
}

// handleAddress sets the remote half of the connection parameters and connects the QP.
func (c *conn) handleAddress(remote qpInfo) error {
	h := &c.handshake
	h.params.GID = remote.gid
	h.params.LID = remote.lid
	h.params.DestQPNum = remote.qpn
	h.params.ReceivePSN = remote.psn
	h.params.MTU = min(h.params.MTU, uint32(remote.mtu))

	h.retryUntil = time.Now().Add(longestOutage(c.t.id.PeerTimeout))
	return c.connectQP()
}

// connectQP connects the QP to the peer's and sends the ready notification. On RoCE, the kernel first
// resolves the peer's MAC address. That times out during a link flap, so it is retried.
func (c *conn) connectQP() error {
	h := &c.handshake

	err := c.qp.Connect(&h.params)
	if errors.Is(err, syscall.ETIMEDOUT) && time.Now().Before(h.retryUntil) {
		c.stall()
		return nil
	}
	if err != nil {
		remoteGID := netip.AddrFrom16(h.params.GID).Unmap()
		return fmt.Errorf("%w (from %v at %v to %v); check the route between these addresses and RINGO_CROSS_NIC",
			err, c.rail.port, c.rail.port.GID, remoteGID)
	}
	h.connected = true

	ready := qpInfo{
		qpn:   c.qp.Number,
		psn:   h.params.SendPSN,
		mtu:   uint8(h.params.MTU),
		ready: true,
	}
	if err := c.sendQPInfo(stepReady, ready); err != nil {
		return err
	}
	c.establish()
	return nil
}

// stall schedules another call of connectQP after linkRetryInterval. The timer does not make that call. It
// only wakes up the transport's owner, whose next poll reaches retryStalled through pollControl. That poll is
// certain to call pollControl, because c still counts as connecting.
func (c *conn) stall() {
	c.handshake.retryAt = time.Now().Add(linkRetryInterval)
	c.t.stalled = append(c.t.stalled, c)
	time.AfterFunc(linkRetryInterval, c.t.Wake)
}

// retryStalled repeats connectQP for the first connection that is due. It makes only one attempt, since
// that can block for a second. The caller must hold t.mu.
func (t *verbsTransport) retryStalled() {
	if len(t.stalled) == 0 {
		return
	}
	c := t.stalled[0]
	if time.Now().Before(c.handshake.retryAt) {
		return
	}
	t.stalled = t.stalled[1:]

	if c.qp != nil { // nil if the connection has failed in the meantime
		if err := c.connectQP(); err != nil {
			c.fail("connect", err)
		}
	}
	t.Wake() // the next one may be due too
}

// establish starts the queued requests if both QPs are connected.
func (c *conn) establish() {
	if c.handshake.connected && c.handshake.peerConnected {
		c.established = true
		c.endHandshake()
		c.advance()
	}
}

// controlRequest returns the request that sends or receives the message of a step, and its buffer.
func (c *conn) controlRequest(kind requestKind, step int) (request transport.Request, buf []byte) {
	offset := (step*bufsPerStep + int(kind)) * topo.MaxControlMessage
	request = transport.Request{
		Region: c.handshake.region,
		Off:    offset,
		Len:    topo.MaxControlMessage,
		Tag:    uint32(step),
		ID:     c.requestID(kind, step),
	}
	buffer := c.handshake.region.Memory().Bytes()
	return request, buffer[offset : offset+topo.MaxControlMessage]
}

// sendControl sends the message of a step, truncated to topo.MaxControlMessage.
func (c *conn) sendControl(step int, encoded []byte) error {
	request, buf := c.controlRequest(ctrlSend, step)
	request.Len = copy(buf, encoded)

	err := c.control.PostSend(request)
	if errors.Is(err, transport.ErrPeerClosed) || errors.Is(err, transport.ErrPeerLost) {
		// The posted receives will report that the peer is gone. One of them may hold its close reason, which
		// says more than this error.
		return nil
	}
	return err
}

func (c *conn) sendQPInfo(step int, info qpInfo) error {
	var encoded [qpInfoSize]byte
	info.put(encoded[:])
	return c.sendControl(step, encoded[:])
}

// sendCloseReason makes a best-effort attempt to send cause to the peer, which would otherwise
// mistake the failure for a graceful close.
func (c *conn) sendCloseReason(cause error) {
	graceful := errors.Is(cause, transport.ErrClosed)
	if graceful || c.handshake.region == nil {
		return
	}

	_ = c.sendControl(stepCloseReason, []byte(cause.Error()))
	_, _ = c.t.control.Poll(nil) // flush now, since Close discards queued sends
}

// unwrapOpError strips the control transport's OpError from err.
func unwrapOpError(err error) error {
	var op *transport.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}
