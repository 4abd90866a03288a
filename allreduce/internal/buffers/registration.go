package buffers

import (
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A Registration is a reference-counted registration of the caller's memory.
//
//	         last Deregister              end of the last operation
//	open  -------------------> draining ----------------------------> closed
//	      <-------------------              that uses it, if any
//	    Register of the same range
//
// Only an open Registration serves new operations.
type Registration struct {
	entry
	allocation DeviceAllocation
	refs       int // 0 unless it is open
}

// Register registers buf, or adds a reference to the registration of the same range. It returns nil
// for heap memory, which stays registered until it is freed.
func (m *Manager) Register(buf mem.Memory) (*Registration, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return nil, errs.ErrClosed
	}
	return m.register(buf)
}

// register implements Register. The caller holds m.mu.
func (m *Manager) register(buf mem.Memory) (*Registration, error) {
	v, _, err := m.openViewOf(buf)
	if err != nil {
		return nil, err
	}
	if v != nil || buf.Len() == 0 {
		return nil, nil
	}

	r, isNew := m.registrationFor(buf)
	if err := r.allocation.Check(); err != nil {
		return nil, err
	}
	if r.region == nil {
		region, err := m.registerRegion(buf)
		if err != nil {
			return nil, err
		}
		r.region = region
		m.invalidate() // so that the bindings of buf start to use it
	}

	r.refs++
	if isNew {
		m.registrations.add(r)
	}
	return r, nil
}

// registrationFor returns the Registration of exactly buf, or else a new one that is not yet in
// m.registrations. The caller holds m.mu.
func (m *Manager) registrationFor(buf mem.Memory) (r *Registration, isNew bool) {
	if r := m.registrations.find(buf); r != nil {
		return r, false
	}
	return &Registration{entry: entry{memory: buf}, allocation: AllocationOf(buf)}, true
}

// registerRegion registers buf for collectives. GPU memory that the transport cannot access gets a
// placeholder instead, because its Registration still lets the local ranks keep it mapped.
func (m *Manager) registerRegion(buf mem.Memory) (transport.MemoryRegion, error) {
	if !onDevice(buf) {
		return m.cfg.Transport.Register(buf)
	}

	if m.cfg.GPUDirect && m.caps.Supports(mem.OnDevice) {
		region, err := m.cfg.Transport.Register(buf)
		if err == nil {
			return region, nil
		}
		if staging.DeservesWarning(err) {
			m.cfg.Logger.Info("cannot register a GPU buffer, falling back to host staging", "cause", err,
				cause.Of(err, cause.GPUDirectRefused).Attr())
		}
	}
	return &staging.Unregistered{M: buf}, nil
}

// enclosing returns an open Registration that contains buf and the offset of buf in it, or nil. If
// forCollective is set, the Registration has a region for collectives. The caller holds m.mu.
func (m *Manager) enclosing(buf mem.Memory, forCollective bool) (*Registration, int) {
	for r := range m.registrations.containing(buf) {
		usable := r.refs > 0 && (r.region != nil || !forCollective)
		if off, ok := mem.Contains(r.memory, buf); ok && usable {
			return r, off
		}
	}
	return nil, 0
}

// Deregister drops a reference to r. It does nothing if r is nil or the Manager is closed.
func (m *Manager) Deregister(r *Registration) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.deregister(r)
}

// deregister implements Deregister. The caller holds m.mu, which may be released meanwhile.
func (m *Manager) deregister(r *Registration) error {
	if r == nil {
		return nil
	}
	r.refs--
	return m.collect(r)
}

// collect closes r, which may be nil, if it is draining and no operation uses it. The caller holds
// m.mu, which may be released meanwhile.
//
// collect must be called for r only by a goroutine that has just stopped using r, in Deregister or at the end
// of an operation. The application may free GPU memory as soon as all those calls have returned, so no
// unrelated goroutine may still be ending the peers' access to it at that time.
func (m *Manager) collect(r *Registration) error {
	if r == nil || r.refs > 0 {
		return nil
	}
	if m.registrations.find(r.memory) != r { // closed already
		return nil
	}
	if running := m.invalidate(); running.uses(&r.entry) || r.messages > 0 {
		return nil
	}
	m.registrations.remove(r)

	// Release m.mu for the rest. Unexport waits for a background goroutine of each local rank, which can take long
	// if that rank's process is suspended.
	m.deregistering.Add(1)
	defer m.deregistering.Done()
	m.closing = append(m.closing, r)
	defer func() { m.closing = slices.DeleteFunc(m.closing, func(other *Registration) bool { return other == r }) }()
	m.mu.Unlock()
	defer m.mu.Lock()

	var unexportErr error
	if onDevice(r.memory) && m.cfg.Unexport != nil {
		unexportErr = m.cfg.Unexport(r.memory)
	}
	return errors.Join(unexportErr, r.closeRegions())
}

// logDeferred reports err, if not nil, from a deregistration that was left to an operation. The call
// that asked for it has returned, and the operation itself is not affected.
func (m *Manager) logDeferred(err error) {
	if err != nil {
		m.cfg.Logger.Error("cannot deregister a buffer that was released during an operation", "cause", err)
	}
}

// Pins keep the buffers of a persistent request allocated and registered, until they are released or
// the Manager is closed.
type Pins struct {
	hold          *Hold
	registrations []*Registration // may contain nil
}

// PinCollective registers the buffers of a persistent collective where possible. A buffer that cannot be
// registered is no error, because the collective can copy it instead. The result takes ownership of hold.
// PinCollective fails only if m is closed, and then releases hold.
func (m *Manager) PinCollective(hold *Hold, bufs ...mem.Memory) (*Pins, error) {
	return m.pin(hold, bufs, m.retainForCollective)
}

// PinMessages is like PinCollective for the buffers of messages. Their first use registers them,
// because the transport may not be open yet.
func (m *Manager) PinMessages(hold *Hold, bufs ...mem.Memory) (*Pins, error) {
	return m.pin(hold, bufs, m.retainForMessages)
}

func (m *Manager) pin(hold *Hold, bufs []mem.Memory, retain func(mem.Memory) *Registration) (*Pins, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		m.cfg.Heap.Release(hold)
		return nil, errs.ErrClosed
	}

	p := &Pins{hold: hold}
	for _, buf := range bufs {
		p.registrations = append(p.registrations, retain(buf))
	}
	m.pins[p] = struct{}{}
	return p, nil
}

// retainForCollective is like register, but returns nil if buf is inside a registered range or cannot
// be registered. The caller holds m.mu.
func (m *Manager) retainForCollective(buf mem.Memory) *Registration {
	// An enclosing registration already covers buf. One of the same range gets another reference.
	if r, _ := m.enclosing(buf, true); r != nil && !sameRange(r.memory, buf) {
		return nil
	}

	r, err := m.register(buf)
	if err != nil {
		m.cfg.Logger.Info("cannot register a buffer, falling back to staging copies", "cause", err)
	}
	return r
}

// retainForMessages is like register, but involves no transport. The caller holds m.mu.
func (m *Manager) retainForMessages(buf mem.Memory) *Registration {
	if s, _ := m.cfg.Heap.find(buf); s != nil || buf.Len() == 0 {
		return nil
	}

	r, isNew := m.registrationFor(buf)
	r.refs++
	if isNew {
		m.registrations.add(r)
	}
	return r
}

// Release ends p. It has no effect if p has ended already.
func (m *Manager) Release(p *Pins) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, active := m.pins[p]; !active {
		return nil
	}
	delete(m.pins, p)
	m.cfg.Heap.Release(p.hold)

	var err error
	for _, r := range p.registrations {
		err = errors.Join(err, m.deregister(r))
	}
	return err
}
