package p2p

// farewells lets Shutdown wait for the connections to end by the same means with which a caller waits for
// messages. It gives Shutdown a transfer with one op, a farewell, for each connection. The op completes when
// both sides have sent their last packet.
type farewells struct {
	cfg   *Config
	ops   *opTable
	peers *peerTable

	transfer *Transfer // nil before Shutdown
}

// begin adds an op to t for each peer that has a connection, or needs one for buffered sends.
func (f *farewells) begin(t *Transfer) {
	f.transfer = t
	for _, p := range f.peers.byRank {
		if p == nil || p.rank == f.cfg.Rank {
			continue
		}
		if p.conn == nil && p.queued.empty() {
			continue
		}

		o := f.ops.add()
		o.Message = Message{Kind: farewell, Peer: p.rank}
		o.peer = p
		p.farewell = o
		t.attach(o)
		t.total++
		f.peers.activate(p)
	}

	t.remaining = t.total
	if t.total == 0 {
		t.finish(nil)
	}
}

// check completes the op of p, if it has one, once its connection has ended.
func (f *farewells) check(p *peer) {
	if p.farewell == nil || !p.end.isComplete() {
		return
	}
	if lastPacketInFlight := p.out.outstanding() > 0 && !p.end.isBroken(); lastPacketInFlight {
		return
	}

	o := p.farewell
	p.farewell = nil
	f.ops.release(o)
}

// abandon ends the wait of Shutdown, if there is one, with err.
func (f *farewells) abandon(err error) {
	t := f.transfer
	for t != nil && !t.ops.empty() {
		o := t.ops.head()
		o.peer.farewell = nil
		o.detach(err)
		f.ops.recycle(o)
	}
}
