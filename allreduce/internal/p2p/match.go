package p2p

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/wire"
)

// addReceive matches a new receive or probe with a stored message, or else lets it wait for one.
func (d *dispatcher) addReceive(o *op) {
	m := d.matcher.findMessage(o.Peer, o.Tag)
	switch {
	case m == nil:
		d.awaitMessage(o)
	case o.isProbe():
		d.completeProbe(o, m)
	default:
		d.matcher.take(m)
		d.ops.setError(d.take(o, m))
	}
}

// awaitMessage adds o to the unmatched receives.
func (d *dispatcher) awaitMessage(o *op) {
	d.matcher.add(o)
	d.departures.scheduleOrphanCheck(o.peer)

	if o.peer == nil && d.matcher.anySource.waiting() == 1 {
		for _, p := range d.peers.connected {
			d.peers.activate(p)
		}
	}
}

// matchOrKeep passes m, a new stored message or a send to this rank, to a receive. If there is none, it
// keeps m and completes the probes that accept it.
func (d *dispatcher) matchOrKeep(m *op) error {
	p := m.peer
	if r := p.inbox.findReceive(m.Tag); r != nil {
		d.matcher.remove(r)
		return d.take(r, m)
	}

	d.matcher.add(m)
	for probe := p.inbox.findProbe(m.Tag); probe != nil; probe = p.inbox.findProbe(m.Tag) {
		d.matcher.remove(probe)
		d.completeProbe(probe, m)
	}
	return nil
}

func (d *dispatcher) completeProbe(o, m *op) {
	d.assign(o, m.status(), m.number)
	d.ops.release(o)
}

// status describes o, a stored message or a send to this rank.
func (o *op) status() Status {
	return Status{Source: o.Peer, Tag: o.Tag, Type: o.Type, Bytes: o.size}
}

// take matches receive r with stored message m. Neither is in a list.
func (d *dispatcher) take(r, m *op) error {
	if err := d.match(r, m.status(), m.number); err != nil {
		return err
	}

	p := m.peer
	if m.Kind == stored {
		p.credit.matched += uint32(m.charge)
		d.peers.activate(p) // which may be owed credit now
	}
	m.ready = false // a send to this rank must keep its data from now on
	r.source = m
	d.deliver(r)
	return nil
}

// deliver copies the data of r.source to r, as soon as that has arrived and r's event has completed.
func (d *dispatcher) deliver(r *op) {
	m := r.source
	gpus := &d.ops.gpus
	stillArriving := m.holds > 1
	awaitsRelay := needsRelay(r, m) && !gpus.relay.copied.done()
	if stillArriving || awaitsRelay || !d.eventCompleted(r) {
		d.retry(r, (*dispatcher).deliver)
		return
	}

	if r.device == nil {
		r.device = m.device // a send to this rank may be on a GPU although the receive is not
	}
	r.offset = m.Data.Len()
	dst := r.Data.Slice(0, r.offset)
	if needsRelay(r, m) {
		d.ops.setError(gpus.copyThroughRelay(r, dst, m.Data))
	} else {
		d.ops.setError(gpus.copy(r, dst, m.Data))
	}
	d.requestRest(r, m.announced)
}

// assign makes the message with the given status and number that of o, a receive or probe.
func (d *dispatcher) assign(o *op, s Status, number uint64) {
	o.matched = true
	o.peer = d.peers.byRank[s.Source]
	o.Peer = s.Source
	o.Tag = s.Tag
	o.number = number
	o.size = s.Bytes
	o.peer.inbox.noteMatch(s.Tag)

	t := o.transfer
	t.unmatched--
	t.status = s
	d.arriving = d.arriving || !t.blocking || t.total > 1
	o.beginData()
}

// match assigns a message to receive r, and gives r a buffer of its exact length.
func (d *dispatcher) match(r *op, s Status, number uint64) error {
	d.assign(r, s, number)
	if !r.fits(s) {
		return d.mismatchError(&r.Message, s, number)
	}

	if r.Alloc != nil {
		r.Data = r.Alloc(s.Bytes)
	} else {
		r.Data = r.Data.Slice(0, s.Bytes)
	}
	return nil
}

// capacity returns the length in bytes of the longest message that receive m takes.
func (m *Message) capacity() int {
	if m.Alloc != nil {
		return m.Limit
	}
	return m.Data.Len()
}

// fits reports whether the message s has a type and a length that receive m takes.
func (m *Message) fits(s Status) bool {
	switch {
	case m.Kind == RecvUpTo && s.Bytes == 0: // as in MPI, an empty message has no elements whose type could differ
		return true
	case s.Type != m.Type:
		return false
	case m.Kind == Recv:
		return s.Bytes == m.Data.Len()
	default:
		return s.Bytes <= m.capacity() && s.Bytes%m.Type.Size() == 0
	}
}

// mismatchError describes how the message s differs from what receive m takes.
func (d *dispatcher) mismatchError(m *Message, s Status, number uint64) error {
	encode := func(s Status) []byte {
		f := wire.Fingerprint{
			Collective: wire.P2P,
			Seq:        number,
			Type:       uint64(s.Type),
			Bytes:      uint64(s.Bytes),
			Root:       uint32(s.Source),
		}
		b := make([]byte, wire.FingerprintSize)
		f.Put(b)
		return b
	}

	wanted := Status{Source: s.Source, Type: m.Type, Bytes: m.capacity()}
	err := d.cfg.Health.CheckFingerprint(s.Source, encode(wanted), encode(s))

	// MPI_Recv accepts a longer buffer, so programs that are ported from MPI expect Recv to do so too.
	onlyShorter := s.Type == m.Type && s.Bytes < wanted.Bytes
	if err != nil && m.Kind == Recv && onlyShorter {
		return fmt.Errorf("%w (use RecvUpTo to accept a shorter message)", err)
	}
	return err
}
