package shm

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// region is a segment of this rank's. As a region of messages it is the stream's.
type region struct {
	transport.MemoryRegion
	t       *Transport
	segment *segment
}

// Alloc makes a segment.
func (t *Transport) Alloc(n int) (transport.MemoryRegion, error) {
	m := &t.local
	if n < 0 || n > math.MaxInt/2 || m.file == nil {
		return nil, t.OpError("alloc", -1, fmt.Errorf("%w: %d bytes (before Assemble: %t)", transport.ErrInvalid, n, m.file == nil))
	}
	if err := m.unmapStale(); err != nil {
		return nil, err
	}
	s, err := m.file.newSegment(n)
	if err != nil {
		return nil, t.OpError("alloc", -1, err)
	}
	inner, err := t.Transport.Register(mem.Bytes(s.bytes[:n:n]))
	if err != nil {
		return nil, errors.Join(err, s.withdraw())
	}
	r := &region{MemoryRegion: inner, t: t, segment: s}
	m.regions[uint64(s.off)] = r
	return r, nil
}

// Close gives the segment back. The members' views of it are empty from then on.
func (r *region) Close() error {
	if r.segment == nil {
		return r.t.OpError("deregister", -1, transport.ErrClosed)
	}
	if err := r.MemoryRegion.Close(); err != nil {
		return err
	}
	m, s := &r.t.local, r.segment
	delete(m.regions, uint64(s.off))
	r.segment = nil
	err := s.withdraw()
	if m.header != nil {
		atomic.AddUint64(&m.header.unshared, 1)
	}
	return err
}

// Unwrap is the region as messages know it.
func (r *region) Unwrap() transport.MemoryRegion { return r.MemoryRegion }

// Address names bytes of a region of Alloc's.
func (t *Transport) Address(r transport.MemoryRegion, off int) (transport.Address, bool) {
	own, ok := r.(*region)
	if !ok || own.t != t || own.segment == nil || off < 0 || off > own.Memory().Len() {
		return transport.Address{}, false
	}
	return transport.Address{Segment: uint64(own.segment.off), Offset: uint64(off)}, true
}

// Revoke maps a copy of the bytes in their place.
func (t *Transport) Revoke(r transport.MemoryRegion, off, n int) error {
	if r == nil {
		return nil
	}
	own, ok := r.(*region)
	if !ok || own.t != t || own.segment == nil || off < 0 || n < 0 || n > len(own.segment.bytes)-off {
		return t.OpError("detach", -1, fmt.Errorf("%w: %d bytes at %d", transport.ErrInvalid, n, off))
	}
	if err := own.segment.revoke(off, n); err != nil {
		return t.OpError("detach", -1, err)
	}
	return nil
}

// View finds the mapping of peer's segment, or makes it.
func (t *Transport) View(peer int, a transport.Address, n int) (mem.Memory, error) {
	m := &t.local
	if peer == t.Identity().Rank {
		if r := m.regions[a.Segment]; r != nil {
			return subrange(t, peer, r.segment.bytes, a, n)
		}
	}
	p := m.peer(peer)
	if p == nil {
		return mem.Memory{}, t.OpError("view", peer, fmt.Errorf("%w: the rank is not of this team", transport.ErrInvalid))
	}
	m.dropStaleViews(p)
	s := p.views[a.Segment]
	if s == nil {
		var err error
		if err = m.unmapStale(); err == nil && a.Segment <= maxFileSize {
			s, err = m.file.segmentAt(p.index, int64(a.Segment))
		}
		if err != nil {
			return mem.Memory{}, t.OpError("view", peer, err)
		}
		if s == nil {
			return mem.Memory{}, t.OpError("view", peer, fmt.Errorf("%w: it has no segment %#x", transport.ErrInvalid, a.Segment))
		}
		p.views[a.Segment] = s
	}
	return subrange(t, peer, s.bytes, a, n)
}

func subrange(t *Transport, peer int, b []byte, a transport.Address, n int) (mem.Memory, error) {
	if n < 0 || a.Offset > uint64(len(b)) || n > len(b)-int(a.Offset) {
		return mem.Memory{}, t.OpError("view", peer, fmt.Errorf("%w: %d bytes at %d of a segment of %d", transport.ErrInvalid, n, a.Offset, len(b)))
	}
	return mem.Bytes(b[a.Offset:][:n:n]), nil
}

// dropStaleViews sorts out the views of p's segments that are closed. They stay mapped: some may be in use.
func (m *localGroup) dropStaleViews(p *localPeer) {
	closed := atomic.LoadUint64(&p.header.unshared)
	if closed == p.unshared {
		return
	}
	p.unshared = closed
	for name, v := range p.views {
		if m.file.labelled(v.off) == 0 {
			delete(p.views, name)
			m.stale = append(m.stale, v)
		}
	}
}

// unmapStale unmaps views whose owners have closed them. The owner calls it where none
// of its views is in use.
func (m *localGroup) unmapStale() error {
	var errs []error
	for _, s := range m.stale {
		errs = append(errs, s.close())
	}
	m.stale = m.stale[:0]
	return errors.Join(errs...)
}
