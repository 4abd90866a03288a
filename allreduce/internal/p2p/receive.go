package p2p

import (
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// postReceives posts the fragments of the current packet from p, and goes on to the next packet if one is of use.
// The rest of a bundle stays unread until then, so that its messages are not stored needlessly.
func (d *dispatcher) postReceives(p *peer) error {
	for d.ops.err == nil {
		if err := p.postBody(&p.in); err != nil || !p.takesPacket() {
			return err
		}
		if p.lane != nil {
			if done, err := d.readLane(p); done {
				return err
			}
		}
		if len(p.unread) == 0 {
			off := p.route.incomingPacketBuf()
			return p.in.post(p.conn, transport.Request{Region: p.packetRegion, Off: off, Len: len(p.packetBufs) - off}, request{})
		}
		if err := d.handleFirstPacket(p, p.unread); err != nil {
			return err
		}
	}
	return nil
}

// readLane handles the next packet from p where it lies in the lane, if it has arrived. done is false if the caller must post
// a request for that packet instead.
//
// A posted request would keep later receives off the direct path. It is needed only for sleeping in the transport, and for
// learning that the connection has failed. A caller that never sleeps therefore posts one after many idle polls.
func (d *dispatcher) readLane(p *peer) (done bool, err error) {
	const maxIdlePolls = 1 << 12
	if p.in.outstanding() > 0 { // the packet is behind these fragments
		return true, nil
	}

	encoded, rest := p.lane.Next(1, 0, p.in.completed)
	if encoded == nil {
		p.idlePolls++
		return !d.sleepy && p.idlePolls%maxIdlePolls != 0, nil
	}

	// A message is copied at once, but the bytes of a reference are needed later.
	if packetKind(encoded[0]) != messagePacket {
		buf := p.packetBufs[p.route.incomingPacketBuf():]
		rest = buf[:copy(buf, rest)]
	}
	p.in.skip()
	err = d.handlePacket(p, encoded[:], rest)
	p.unread = nil
	p.lane.Take()
	if err != nil {
		return true, err
	}
	return true, p.postBody(&p.in)
}

// completeReceive handles c, the completion of the oldest request from p.
func (d *dispatcher) completeReceive(p *peer, c *transport.Completion) error {
	seq := p.in.completed
	r := p.in.pop()
	if c.Seq != seq {
		return protocolError(p, "received request %d, want %d", c.Seq, seq)
	}
	if r.op == nil {
		return d.handleFirstPacket(p, p.packetBufs[p.route.incomingPacketBuf():][:c.N])
	}

	if c.N != r.n {
		return protocolError(p, "received a fragment of %d bytes, want %d", c.N, r.n)
	}
	if r.bounce != nil {
		if err := d.ops.gpus.emptyBounce(&r); err != nil {
			return err
		}
	} else if r.op.Data.Device() != nil {
		r.op.unflushed = true
	}
	d.peers.countActivity(p)
	p.inbox.noteInput()
	d.ops.release(r.op)
	return nil
}

// handleFirstPacket acts on the first of some packets from p, and leaves the others unread.
func (d *dispatcher) handleFirstPacket(p *peer, packets []byte) error {
	n := min(len(packets), headerSize)
	return d.handlePacket(p, packets[:n], packets[n:])
}

// handlePacket acts on the packet from p with the given header. rest holds its inline data, and any further packets.
func (d *dispatcher) handlePacket(p *peer, encoded, rest []byte) error {
	var h header
	n, err := p.readHeader(&h, encoded, len(rest))
	if err != nil {
		return err
	}
	inline := rest[:n]
	p.unread = rest[n:]

	switch h.kind {
	case messagePacket, announcePacket:
		err = d.handleMessage(p, &h, inline)
	case clearPacket:
		err = d.handleClear(p, &h)
	case dataPacket:
		err = d.handleData(p, h.length, inline)
	case referencePacket:
		err = d.access.handleReference(p, h.size, inline)
	case copiedPacket, refusedPacket:
		err = d.access.handleAnswer(p, h.kind)
		if err == nil {
			d.popIfComplete(&p.cleared)
		}
	}
	if err != nil {
		return err
	}

	d.noteReceived(p, &h)
	p.inbox.noteInput()
	return nil
}

// noteReceived acts on the credit and the flags of h.
func (d *dispatcher) noteReceived(p *peer, h *header) {
	d.peers.countActivity(p)
	p.credit.credited = h.matched
	p.credit.extraOut = h.extra
	p.receivesAhead = h.flags&flagReceivesAhead != 0
	p.starved = h.flags&flagStarved != 0

	if h.flags&(flagClosing|flagEnd) != 0 {
		d.departures.noteFlags(p, h.flags)
	}
}

// handleMessage passes a new message to the receive that waits for it, or else stores it.
func (d *dispatcher) handleMessage(p *peer, h *header, inline []byte) error {
	p.arrived++
	p.inbox.noteArrival(h.tag)
	p.credit.used += uint32(h.charge())

	// If the WaitEvent of r has not completed, its buffer must not be written yet. The message is then stored
	// first, and store matches it with r.
	r := p.inbox.findReceive(h.tag)
	if r == nil || !d.eventCompleted(r) {
		return d.store(p, h, inline)
	}

	d.matcher.remove(r)
	status := Status{Source: p.rank, Tag: h.tag, Type: h.datatype, Bytes: h.size}
	if err := d.match(r, status, p.arrived); err != nil {
		return err
	}
	p.credit.matched += uint32(h.charge())

	if err := d.receiveData(r, h.length, inline); err != nil {
		return err
	}
	d.requestRest(r, h.kind == announcePacket)
	return nil
}

// store keeps a new message in memory of the Engine.
func (d *dispatcher) store(p *peer, h *header, inline []byte) error {
	m := d.ops.add()
	m.buffer = d.ops.pool.get(h.length) // readHeader has checked the length against the credit
	m.Message = Message{Kind: stored, Peer: p.rank, Tag: h.tag, Type: h.datatype, Data: mem.Bytes(m.buffer)}
	m.peer = p
	m.number = p.arrived
	m.size = h.size
	m.announced = h.kind == announcePacket
	m.charge = h.charge()

	if err := d.receiveData(m, h.length, inline); err != nil {
		return err
	}
	return d.matchOrKeep(m)
}

// receiveData directs the n bytes of data of the current packet to o, a receive or a stored message.
func (d *dispatcher) receiveData(o *op, n int, inline []byte) error {
	switch {
	case n == 0:
		return nil
	case len(inline) == 0:
		return o.peer.in.beginBody(o, n)
	}

	o.offset = n
	if o.device == nil {
		return safecopy.Copy(o.Data.Bytes(), inline)
	}

	// The next header overwrites the packet buffer, and the GPU may not have read it by then.
	o.buffer = d.ops.pool.get(n)
	copy(o.buffer, inline)
	return d.ops.gpus.copy(o, o.Data, mem.Bytes(o.buffer))
}

// requestRest continues a receive that has taken the first packet of its message.
func (d *dispatcher) requestRest(r *op, announced bool) {
	if !announced {
		d.ops.release(r)
		return
	}

	p := r.peer
	d.peers.activate(p)
	if r.size > maxWithAnnouncement {
		p.toClear.push(r)
		return
	}
	p.toConfirm = append(p.toConfirm, r.number)
	d.ops.release(r)
}

// handleClear lets the announced send that h names continue.
func (d *dispatcher) handleClear(p *peer, h *header) error {
	o := p.announced.find(int(h.number))
	if o == nil {
		return protocolError(p, "message %d was cleared, but is not announced", h.number)
	}

	p.announced.remove(o)
	if o.size <= maxWithAnnouncement {
		d.ops.release(o)
		return nil
	}

	o.byReference = h.flags&flagPeerAccess != 0 && d.access.suits(o)
	p.cleared.push(o)
	o.beginData()
	return nil
}

// handleData passes a data packet with n bytes to the receive that was cleared first.
func (d *dispatcher) handleData(p *peer, n int, inline []byte) error {
	r := p.awaitingData.head()
	if err := d.receiveData(r, n, inline); err != nil {
		return err
	}
	d.popIfComplete(&p.awaitingData)
	return nil
}
