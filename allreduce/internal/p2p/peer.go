package p2p

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// A peer holds the connection to one rank, and the messages to and from it. The peer of this rank itself
// has no connection. A peer decides which packets are due (outgoing.go) and which are expected and valid (incoming.go). It
// knows nothing of other peers.
type peer struct {
	rank     int
	route    *route // nil until the connection is needed
	active   bool   // in peerTable.active
	activity uint64 // counts the packets from the peer and the fragments in both directions

	credit     credit
	eagerLimit int // in bytes
	gpus       *copier

	// The connection; see connect.go.
	established  chan struct{} // nil until the connection is needed, and closed once it exists
	conn         transport.Conn
	lane         extension.MessageLane  // of conn, or nil
	idlePolls    uint                   // of lane; see dispatcher.readLane
	packetBufs   []byte                 // for packets: the outgoing packet buffers, and then the incoming one
	unread       []byte                 // the packets in the incoming packet buffer that have not been handled
	packetRegion transport.MemoryRegion // nil until the first request
	injected     [headerSize]byte       // the latest header of the direct path
	out, in      channel

	// Messages to the peer; see op for the lists.
	queued, cleared opQueue
	announced       keyedQueue // by number
	sent            uint64     // number of sends so far
	buffered        int        // charge of the buffered sends
	dropped         int        // buffered sends that never left, because the peer was closing
	sentApart       bool       // some data has traveled apart from the header that began its message
	starved         bool       // the latest packet from the peer had flagStarved
	receivesAhead   bool       // likewise for flagReceivesAhead

	// Messages from the peer.
	inbox                 *inbox
	toClear, awaitingData opQueue
	toConfirm             []uint64 // numbers of received messages that came whole with their announcement, and are not cleared
	arrived               uint64   // number of messages so far
	sentStarved           bool     // the latest packet to the peer had flagStarved

	end      ending
	farewell *op // waits until end is complete, or is nil

	// References to GPU memory; see reference.go.
	exported exporter
	imported importer
}

// taken returns the number of messages from p that receives have matched.
func (p *peer) taken() uint64 { return p.arrived - uint64(p.inbox.messages.len) }

// isBusy reports whether p needs a poller.
func (p *peer) isBusy() bool { return p.isTransferring() || (p.canPost() && p.expectsPacket()) }

// isTransferring reports whether p is busy with anything but waiting for a message.
func (p *peer) isTransferring() bool {
	if !p.canPost() {
		return !p.end.isBroken() && !p.queued.empty() // these sends wait for the connection, or are to this rank
	}

	sending := !p.queued.empty() || p.out.outstanding() > 0 || p.out.body.op != nil || p.hasPacket()
	receiving := p.in.body.op != nil || p.in.bytes > 0
	return sending || receiving || p.expectsReply()
}

// awaitsConnection reports whether an operation is waiting for p to be connected.
func (p *peer) awaitsConnection() bool {
	if p.conn != nil || p.end.isBroken() {
		return false
	}
	return p.inbox.wantsMessage() || !p.queued.empty() || p.farewell != nil
}

// canPost reports whether p has a connection that works.
func (p *peer) canPost() bool { return p.conn != nil && !p.end.isBroken() }

// protocolError returns the error for a packet from p that breaks the protocol.
func protocolError(p *peer, format string, args ...any) error {
	err := fmt.Errorf("%w: %w", transport.ErrProtocol, fmt.Errorf(format, args...))
	return &transport.OpError{Transport: p.route.caps.Name, Op: "recv", Peer: p.rank, Err: err}
}

// close frees the memory of p. No request may be outstanding.
func (p *peer) close() error {
	if p.lane != nil {
		p.lane.Release()
		p.lane = nil
	}

	var err error
	if p.packetRegion != nil {
		err = p.packetRegion.Close()
	}
	for i := range bouncesPerChannel {
		err = errors.Join(err, p.out.bounces[i].Close(), p.in.bounces[i].Close())
	}
	return err
}
