package p2p

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/wire"
)

// addReceive matches a new receive or probe with a stored message, or else lets it wait for one.
func (e *Engine) addReceive(o *op) {
	m := e.matcher.findMessage(o.Peer, o.Tag)
	switch {
	case m == nil:
		e.awaitMessage(o)
	case o.isProbe():
		e.completeProbe(o, m)
	default:
		e.matcher.remove(m)
		e.setError(e.take(o, m))
	}
}

// awaitMessage adds o to the unmatched receives.
func (e *Engine) awaitMessage(o *op) {
	e.matcher.add(o)
	e.reviewOrphans(o.peer)

	if o.peer == nil && e.matcher.anySource.waiting() == 1 {
		for _, p := range e.connected {
			e.activate(p)
		}
	}
}

// withdraw ends o, an unmatched receive or probe, with err. No peer knows of it.
func (e *Engine) withdraw(o *op, err error) {
	e.matcher.remove(o)
	o.transfer.unmatched--
	e.detach(o, err)
	e.recycle(o)
}

// offer passes m, a new stored message or a send to this rank, to a receive. If there is none, it
// keeps m and completes the probes that accept it.
func (e *Engine) offer(m *op) error {
	p := m.peer
	if r := p.inbox.findReceive(m.Tag); r != nil {
		e.matcher.remove(r)
		return e.take(r, m)
	}

	e.matcher.add(m)
	for probe := p.inbox.findProbe(m.Tag); probe != nil; probe = p.inbox.findProbe(m.Tag) {
		e.matcher.remove(probe)
		e.completeProbe(probe, m)
	}
	return nil
}

func (e *Engine) completeProbe(o, m *op) {
	e.assign(o, m.status(), m.number)
	e.release(o)
}

// status describes o, a stored message or a send to this rank.
func (o *op) status() Status {
	return Status{Source: o.Peer, Tag: o.Tag, Type: o.Type, Bytes: o.size}
}

// take matches receive r with stored message m. Neither is in a list.
func (e *Engine) take(r, m *op) error {
	if err := e.match(r, m.status(), m.number); err != nil {
		return err
	}

	p := m.peer
	if m.Kind == stored {
		p.window.matched += uint32(m.charge)
		e.activate(p) // which may be owed credit now
	}
	m.ready = false // a send to this rank must keep its data from now on
	r.source = m
	e.deliver(r)
	return nil
}

// deliver copies the data of r.source to r, as soon as that has arrived and r's event has completed.
func (e *Engine) deliver(r *op) {
	m := r.source
	stillArriving := m.holds > 1
	if stillArriving || !e.eventCompleted(r) {
		e.retry(r, (*Engine).deliver)
		return
	}

	if r.device == nil {
		r.device = m.device // a send to this rank may be on a GPU although the receive is not
	}
	r.offset = m.Data.Len()
	e.setError(e.gpus.copy(r, r.Data.Slice(0, r.offset), m.Data))
	e.requestRest(r, m.announced)
}

// assign makes the message with the given status and number that of o, a receive or probe.
func (e *Engine) assign(o *op, s Status, number uint64) {
	o.matched = true
	o.peer = e.peers[s.Source]
	o.Peer = s.Source
	o.Tag = s.Tag
	o.number = number
	o.size = s.Bytes

	o.transfer.unmatched--
	o.transfer.status = s
	e.beginData(o)
}

// match assigns a message to receive r, and gives r a buffer of its exact length.
func (e *Engine) match(r *op, s Status, number uint64) error {
	e.assign(r, s, number)
	if !r.fits(s) {
		return e.mismatchError(&r.Message, s, number)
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
func (e *Engine) mismatchError(m *Message, s Status, number uint64) error {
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
	err := e.cfg.Health.CheckFingerprint(s.Source, encode(wanted), encode(s))

	// MPI_Recv accepts a longer buffer, so programs that are ported from MPI expect Recv to do so too.
	onlyShorter := s.Type == m.Type && s.Bytes < wanted.Bytes
	if err != nil && m.Kind == Recv && onlyShorter {
		return fmt.Errorf("%w (use RecvUpTo to accept a shorter message)", err)
	}
	return err
}
