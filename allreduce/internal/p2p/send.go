package p2p

import "github.com/ringo-ccl/ringo/mem"

// addSend queues a new send.
func (d *dispatcher) addSend(o *op) {
	p := o.peer
	if !p.end.peerStillReceives() {
		d.ops.setError(d.departures.errorOf(p, o))
		return
	}

	o.size = o.Data.Len()
	p.queued.push(o)
	d.prepareSend(o)
}

// prepareSend makes o ready once its event has completed and, if it will travel inline, its data is in
// host memory. The sends behind it wait meanwhile.
func (d *dispatcher) prepareSend(o *op) {
	if !d.eventCompleted(o) {
		d.retry(o, (*dispatcher).prepareSend)
		return
	}

	toSelf := o.Peer == d.cfg.Rank
	if o.Data.Device() != nil && o.isInline() && !toSelf {
		d.stage(o)
	}
	if !o.copied.done() {
		d.retry(o, (*dispatcher).prepareSend)
		return
	}

	o.ready = true

	// flushSends buffers only sends that are ready and in host memory, so it may have skipped o. Now that o.Data
	// is a copy in host memory, or is empty, o can be buffered here.
	stagedOrEmpty := o.device != nil && o.Data.Device() == nil
	if stagedOrEmpty {
		d.tryBuffer(o)
	}
}

// stage replaces the data of a send with a copy in host memory. A copy from a GPU is asynchronous.
func (d *dispatcher) stage(o *op) {
	src := o.Data
	o.buffer = d.ops.pool.get(o.size)
	o.Data = mem.Bytes(o.buffer)
	d.ops.setError(d.ops.gpus.copy(o, o.Data, src))
}

// tryBuffer completes o, a ready send from host memory, before it has left, by keeping a copy of its data. It
// does so if o is inline and the copies for its peer stay within the initial credit, and always for a blocking
// send to this rank.
func (d *dispatcher) tryBuffer(o *op) {
	p := o.peer
	charge := o.size + messageOverhead
	fits := o.isInline() && p.buffered+charge <= p.credit.base
	// The caller of a blocking send to itself could not go on to receive the message.
	mustBuffer := p.rank == d.cfg.Rank && o.transfer.blocking
	if !fits && !mustBuffer {
		return
	}

	if o.buffer == nil {
		d.stage(o)
	}
	if ok := d.ops.succeed(o); ok {
		o.charge = charge
		p.buffered += charge
	}
}

// postSends posts packets to p until it has none left or the connection is full. Clear packets and
// answers go first, because the opposite direction is idle until they arrive.
func (d *dispatcher) postSends(p *peer) error {
	out := &p.out
	for {
		if err := p.postBody(out); err != nil {
			return err
		}
		if out.body.op != nil { // the next header has to follow the whole body
			return nil
		}
		if !out.hasPacketBuf(p.route) || !out.hasRoom(p.route) {
			return nil
		}

		posted, err := d.postPacket(p)
		if !posted || err != nil {
			return err
		}
		if err := d.finishBundle(p); err != nil {
			return err
		}
	}
}

// finishBundle adds the packets that are ready to a partly filled packet buffer, and posts it.
func (d *dispatcher) finishBundle(p *peer) error {
	for p.out.filled > 0 {
		added, err := d.postPacket(p)
		if err != nil {
			return err
		}
		if !added {
			return p.postPacketBuf()
		}
	}
	return nil
}

// postPacket posts the header of the most urgent packet to p, and reports whether there was one.
func (d *dispatcher) postPacket(p *peer) (posted bool, err error) {
	if len(p.toConfirm) > 0 {
		h := header{kind: clearPacket, number: p.toConfirm[0]}
		p.toConfirm = p.toConfirm[1:]
		return true, p.addPacket(&h, nil)
	}
	if !p.toClear.empty() {
		o := p.toClear.pop()
		p.awaitingData.push(o)
		h := header{kind: clearPacket, number: o.number}
		o.byReference = o.offset == 0 && d.access.suits(o)
		if o.byReference {
			h.flags = flagPeerAccess
		}
		return true, p.addPacket(&h, nil)
	}
	if p.imported.length > 0 {
		// Post the answer before completing the receive. The caller may close the group as soon as its receive is
		// complete, and the sender still needs the answer.
		posted, err := d.access.postAnswer(p)
		if err != nil {
			return false, err
		}
		if posted {
			d.popIfComplete(&p.awaitingData)
			return true, nil
		}
	}

	if o := p.queued.head(); o != nil {
		if h, ok := p.planMessage(o); ok {
			return true, d.postMessage(p, &h)
		}
	}

	if o := p.cleared.head(); o != nil && o.byReference {
		if posted, err := d.access.postReference(o); posted || err != nil {
			return posted, err
		}
	}
	if o := p.cleared.head(); o != nil && !o.byReference && p.out.bytes <= p.route.backlog {
		return true, d.postData(p)
	}

	// A status packet never joins a bundle. If it carried flagEnd, the peer would see the end of the connection
	// before the fragments of the bundle's earlier packets.
	if p.out.filled > 0 || !p.needsStatus() {
		return false, nil
	}
	h := header{kind: statusPacket}
	if p.isEndDue() {
		h.flags = flagEnd
	}
	return true, p.addPacket(&h, nil)
}

// postMessage starts the first queued send with h.
func (d *dispatcher) postMessage(p *peer, h *header) error {
	o := p.queued.head()
	if err := p.postWithData(o, h); err != nil {
		return err
	}

	p.queued.pop()
	p.credit.spend(h.charge())
	p.sentApart = p.sentApart || h.kind == announcePacket || !o.isInline()
	if h.kind == announcePacket {
		p.announced.push(o, int(o.number))
	} else {
		d.ops.release(o)
	}
	return nil
}

// postData posts the next data packet of the first cleared send.
func (d *dispatcher) postData(p *peer) error {
	o := p.cleared.head()
	h := header{kind: dataPacket, length: min(o.size-o.offset, maxBurst)}
	if err := p.postWithData(o, &h); err != nil {
		return err
	}
	d.popIfComplete(&p.cleared)
	return nil
}

// popIfComplete releases the first op of f if all of its data has been assigned to packets.
func (d *dispatcher) popIfComplete(f *opQueue) {
	if o := f.head(); o.offset == o.size {
		d.ops.release(f.pop())
	}
}

// completeSend handles the completion of the oldest request to p.
func (d *dispatcher) completeSend(p *peer) {
	if r := p.out.pop(); r.op != nil {
		d.peers.countActivity(p)
		d.ops.release(r.op)
	}
}

// sendToSelf offers the queued sends of this rank to its own receives. Each send takes the place of a
// stored message, and completes when it has been delivered, unless it is buffered earlier.
func (d *dispatcher) sendToSelf(p *peer) error {
	for !p.queued.empty() && p.queued.head().ready {
		o := p.queued.head()
		if o.needsHostCopy() {
			o.ready = false
			d.stage(o)
			d.retry(o, (*dispatcher).prepareSend)
			return nil
		}

		p.queued.pop()
		p.arrived++
		d.departures.scheduleOrphanCheck(nil)
		d.peers.countActivity(p)
		if err := d.matchOrKeep(o); err != nil {
			return err
		}
	}
	return nil
}

// needsHostCopy reports whether o, a send to this rank, is on a GPU and cannot be copied straight to a
// receive.
func (o *op) needsHostCopy() bool {
	if o.Data.Device() == nil {
		return false
	}
	r := o.peer.inbox.findReceive(o.Tag)
	return r == nil || (r.device != nil && r.device != o.device)
}
