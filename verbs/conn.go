//go:build linux && cgo

package verbs

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
)

// A conn is a queue pair (QP) together with its control connection. It is guarded by t.mu, which the
// exported methods take and all others require. handshake.go sets it up, and transfer.go moves data.
//
//	newConn --> connecting --- establish ---> established
//	                |                              |
//	                +--------------+---------------+
//	                               | handleControl: the control connection has ended
//	                               | handleErrorWC: a WR was flushed
//	                               v
//	                            draining (deferredErr is set)
//	                               | progress: the CQs are empty
//	                               v
//	Close or any other error --> failed (err is set)
//
// While a conn is connecting, requests are only queued.
//
// The draining state exists because news on the control connection can overtake the data on the QP. Suppose
// that a peer sends its last message and exits. This end may see the control connection end while that
// message is still in the completion queue (CQ). The conn therefore keeps the error in deferredErr, and fails
// only after the CQs have been emptied and the message has been delivered.
type conn struct {
	t            *verbsTransport
	index        int // in t.conns
	peer         transport.Peer
	control      transport.Conn
	handshake    handshakeState
	errQueueFull error // preallocated, so that a full queue costs no allocation

	// These are unset until the offers are exchanged.
	rail     *rail
	cq       *sharedCQ
	qp       *ibv.QP
	queues   workQueues // of qp
	recvBufs recvBuffers

	established bool  // both QPs are connected
	deferredErr error // fails the connection once the CQs are drained
	err         error // sticky error, returned for all later requests

	unmatched  requestQueue // sends without a credit, in posting order
	sends      requestQueue // sends with a credit, in the order in which they got it
	posted     int          // number of sends, oldest first, posted to the QP
	recvs      requestQueue
	advertised int                 // number of receives, oldest first, for which a credit was sent
	credits    fifo.Queue[message] // from the peer, not used yet

	// The work requests (WRs) in the QP's send queue. Only a signaled WR generates a completion.
	issued     uint16 // number of the latest WR; wraps around
	retired    uint16 // number of the latest WR that has completed
	signaled   int    // signaled WRs that have not completed
	unsignaled int    // messages posted since the last signaled WR
	idleChecks int    // checks by the watchdog since a signaled WR completed
	probing    bool   // a wrProbe is outstanding

	// Scratch space for the next batch of WRs.
	wrs        [maxBatch]ibv.WR
	inlineData [maxBatch][messageSize]byte // inlineData[i] is the encoded message of wrs[i]
}

// workQueues is all that the credit protocol needs of a QP. Tests substitute a model that runs in virtual time.
type workQueues interface {
	PostSend(wrs []ibv.WR) error
	PostRecv(id uint64, address uintptr, size int, lkey uint32, n int) error
}

// newConn starts QP setup over control and takes ownership of it. Setup finishes during later
// polls; requests posted in the meantime are queued.
func (t *verbsTransport) newConn(control transport.Conn) (transport.Conn, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	peer := control.Peer()
	if t.closed {
		control.Close()
		return nil, t.opError("connect", peer.Rank, transport.ErrClosed)
	}

	if len(t.conns) == 0 { // warn only at the first connection, when the ports are final and really used
		t.warnOfUnaffordablePorts()
	}

	c := &conn{
		t:            t,
		index:        len(t.conns),
		peer:         peer,
		control:      control,
		errQueueFull: t.opError("post", peer.Rank, transport.ErrQueueFull),
	}
	t.conns = append(t.conns, c)
	if err := c.beginHandshake(); err != nil {
		c.fail("connect", err)
		return nil, c.err
	}

	const usualRequests = 64 // per connection; the queue grows if there are more
	t.done.Reserve(len(t.conns) * usualRequests)
	return c, nil
}

func (c *conn) Peer() transport.Peer { return c.peer }

// NIC implements [extension.NICConn].
func (c *conn) NIC() string {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	if c.rail == nil {
		return ""
	}
	return c.rail.name
}

func (c *conn) PostSend(r transport.Request) error { return c.post(&c.unmatched, "send", r) }

func (c *conn) PostRecv(r transport.Request) error { return c.post(&c.recvs, "recv", r) }

// post validates r, appends it to q and starts it if possible.
func (c *conn) post(q *requestQueue, op string, r transport.Request) error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	if c.err != nil {
		return c.err
	}
	isSend := q == &c.unmatched
	outstanding := q.Len()
	if isSend {
		outstanding += c.sends.Len()
	}
	if outstanding == queueDepth {
		return c.errQueueFull
	}
	reg, _ := r.Region.(*region) // nil for no region or a foreign one; Check decides whether that is valid
	registered := reg != nil && reg.t == c.t && !reg.closed
	if err := r.Check(c.t.maxMessage, registered); err != nil {
		return c.t.opError(op, c.peer.Rank, err)
	}

	// From here on, the request is accepted, and any error is reported in its completion.
	if reg != nil {
		reg.inUse++
	}
	p := q.Push()
	p.Request = r
	p.region = reg

	if c.rail != nil { // otherwise createQP registers the buffer
		if err := c.register(p); err != nil {
			c.fail(op, err)
			return nil
		}
	}
	if isSend {
		c.matchSend()
	}
	c.advance()
	return nil
}

// register makes the buffer of p accessible on the connection's rail.
func (c *conn) register(p *pending) error {
	if p.Len == 0 || p.region.mrs[c.rail.index] != nil { // an empty request may have no region
		return nil
	}
	return p.region.registerOn(c.rail)
}

// complete removes the i-th oldest request from q and queues its completion. It fills in done.ID and
// done.Peer.
func (c *conn) complete(q *requestQueue, i int, done transport.Completion) {
	p := q.At(i)
	if p.region != nil {
		p.region.inUse--
	}
	done.ID = p.ID
	done.Peer = c.peer

	q.Remove(i)
	c.t.done.Add(done)
}

// Close closes the connection gracefully.
func (c *conn) Close() error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	if !errors.Is(c.err, transport.ErrClosed) {
		c.fail("close", transport.ErrClosed)
	}
	return nil
}

// fail closes the connection and completes its outstanding requests with err. Only the first call has
// an effect.
func (c *conn) fail(op string, err error) {
	if c.err != nil {
		return
	}
	c.err = c.t.opError(op, c.peer.Rank, err)

	// A completion returns the buffer to the caller, so the NIC must stop accessing it first.
	c.destroyQP()
	if errors.Is(err, transport.ErrPeerClosed) {
		c.completePostedSends()
	}
	for _, q := range []*requestQueue{&c.sends, &c.unmatched, &c.recvs} {
		for q.Len() > 0 {
			c.complete(q, 0, transport.Completion{Err: c.err})
		}
	}

	// Closing the control connection without a reason would look like a graceful close to the peer.
	c.sendCloseReason(err)
	c.control.Close()
	c.handshake.close()
}

// completePostedSends reports success for the sends that have been posted to the QP. It is called after the
// peer has closed the connection gracefully. The peer may have received these sends even though their ACKs
// were lost, so an error could be wrong. Success is always allowed: as with a socket, a completed send means
// only that the buffer can be reused.
//
// It stops at the first truncated send, whose payload was never written.
func (c *conn) completePostedSends() {
	for c.posted > 0 && !c.sends.At(0).truncated() {
		c.completeOldestSend()
	}
}

// completeOldestSend reports success for the oldest send, which must have been posted to the QP.
func (c *conn) completeOldestSend() {
	p := c.sends.At(0)
	c.posted--
	c.complete(&c.sends, 0, transport.Completion{Seq: p.Seq, Tag: p.Tag, N: p.Len})
}

// destroyQP releases the QP and its receive buffers.
func (c *conn) destroyQP() {
	c.endHandshake()
	c.established = false

	if c.qp != nil {
		c.qp.Close()
		c.qp = nil
		c.queues = nil
		c.cq.free++
	}
	c.recvBufs.close()
}
