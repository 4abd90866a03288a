package buffers

import (
	"errors"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// errRevoked fails an operation whose NIC may have accessed pages that are no longer mapped.
var errRevoked = errors.New("buffer was remapped during the operation because a collective of another group failed on it")

// An operand is a buffer resolved to a memory region. It must not be copied while it is bound.
//
// An operand does not keep its view or Registration open. Otherwise a Binding that is only cached for a later
// call would delay their deregistration. Manager.Begin checks before each run that they are still open.
type operand struct {
	memory       mem.Memory
	view         *view                  // nil unless the buffer is part of the heap
	registration *Registration          // whose region the job uses, or nil
	temporary    transport.MemoryRegion // registered for this binding only, or nil
	unregistered staging.Unregistered
	exposed      bool // it counts in the exposures of the view's slab
}

// release drops the references to the caller's memory.
func (o *operand) release() {
	if o.temporary != nil {
		_ = o.temporary.Close() // fails only after the transport has reported an error
	}
	*o = operand{}
}

// unexpose undoes Manager.expose.
func (o *operand) unexpose() {
	if !o.exposed {
		return
	}
	o.exposed = false

	slab := o.view.slab
	slab.exposures--
	if slab.exposures == 0 {
		slab.exposedBy.Store(nil)
	}
}

// entry returns the entry that o refers to, or nil.
func (o *operand) entry() *entry {
	switch {
	case o.view != nil:
		return &o.view.entry
	case o.registration != nil:
		return &o.registration.entry
	default:
		return nil
	}
}

// A Binding connects a job to the caller's buffers. The zero value is unbound. It must not be copied
// while it is bound.
//
//	          Manager.Bind           Manager.Begin
//	unbound --------------> bound ----------------> running
//	        <--------------       <----------------
//	            Release               Manager.End
//
// A bound Binding can run any number of times, as long as Manager.Valid reports true.
type Binding struct {
	job      *job.Job // nil if unbound
	dst, src operand
	epoch    uint64 // Manager.epoch when it was bound
	frees    uint64 // Heap.frees when it was bound
	// hasEntry is set if an operand refers to an entry, which must stay open during a run.
	hasEntry bool
	// exposable is set if local ranks may access the buffers directly; see Manager.Begin.
	exposable bool
	// begun is set from Manager.Begin to Manager.End, unless they have nothing to do.
	begun bool
	// place is the element of Manager.running that holds this Binding, or nil.
	place *atomic.Pointer[Binding]
}

// Temporary reports whether b holds registrations that must be released after one run.
func (b *Binding) Temporary() bool { return b.src.temporary != nil || b.dst.temporary != nil }

func (b *Binding) stale() bool { return b.src.view.stale() || b.dst.view.stale() }

// Release unbinds b and drops the references to the caller's memory.
func (b *Binding) Release() {
	if b.job != nil {
		b.job.ClearBuffers()
		b.src.release()
		b.dst.release()
		b.job = nil
	}
}

// Bind sets the buffers of j, releasing whatever b was bound to.
func (m *Manager) Bind(b *Binding, j *job.Job, dst, src mem.Memory) error {
	b.Release()
	b.job = j
	b.exposable = m.cfg.Local != nil && j.Size() >= lane.MinMappedChunk
	j.OnDevice = onDevice(dst) || onDevice(src)

	m.mu.Lock()
	err := m.resolve(b, dst, src)
	m.mu.Unlock()
	if err != nil {
		b.Release()
	}
	return err
}

// isStaged reports whether the transport never accesses the host memory of b.
func (m *Manager) isStaged(b *Binding) bool {
	// The protocol job.Steps passes no buffer of the caller to the transport. The exception is ranks in one
	// process, which can access each other's buffers directly if those are registered.
	sharesRegistered := m.oneTransport && m.caps.InProcess && b.exposable
	return b.job.OnDevice || (b.job.Method.Protocol == job.Steps && !sharesRegistered)
}

// resolve sets the operands of b, which are unbound, and the buffers of its job. The caller holds m.mu.
func (m *Manager) resolve(b *Binding, dst, src mem.Memory) error {
	if err := m.sweepIfFreed(); err != nil {
		return err
	}
	b.epoch = m.epoch.Load()
	b.frees = m.frees

	j := b.job
	staged := m.isStaged(b)

	var err error
	j.Source, err = m.bindOperand(&b.src, src, staged)
	if err != nil {
		return err
	}
	if sameRange(dst, src) { // in place; b.src owns any registration
		j.Result = j.Source
		b.dst.memory = dst
		b.dst.view = b.src.view
	} else {
		j.Result, err = m.bindOperand(&b.dst, dst, staged)
	}
	b.hasEntry = b.src.entry() != nil || b.dst.entry() != nil
	return err
}

// bindOperand resolves buf to the first of these that applies: the view of its slab, a Registration
// that contains it, no registration at all, or one for this binding only. If staged is set, the
// transport never accesses host memory in buf. The caller holds m.mu.
func (m *Manager) bindOperand(o *operand, buf mem.Memory, staged bool) (b job.Buffer, err error) {
	if buf.Len() == 0 {
		return b, nil
	}

	o.memory = buf
	b.Host = buf.Bytes()
	o.view, b.Off, err = m.openViewOf(buf)
	if err != nil {
		return b, err
	}
	if o.view != nil { // Begin sets b.Shared for each run
		b.Region = o.view.region
		return b, nil
	}

	registration, off := m.enclosing(buf, true)
	switch {
	case registration != nil && (!staged || onDevice(buf)):
		if err := registration.allocation.Check(); err != nil {
			return b, err
		}
		o.registration = registration
		b.Region = registration.region
		b.Off = off
		b.Registered = true
	case staged || m.caps.PinsMemory: // the pipeline registers or copies it piece by piece
		o.unregistered.M = buf
		b.Region = &o.unregistered
	default: // registering is cheap if it pins nothing
		b.Region, err = m.cfg.Transport.Register(buf)
		if err != nil {
			return b, err
		}
		o.temporary = b.Region
	}

	if m.oneTransport && m.caps.InProcess && !staged { // peers can address any registered memory
		b.Shared = b.Region
	}
	return b, nil
}

// Valid reports whether b is bound and no registration has changed since. Device buffers must be
// bound for every run, because only Bind detects that they were freed.
func (m *Manager) Valid(b *Binding) bool {
	if b.job == nil || b.job.OnDevice {
		return false
	}
	if !m.current(b) {
		return false
	}
	if b.exposable || m.caps.PinsMemory { // peers and NICs would still access replaced pages
		return !b.stale()
	}
	return true
}

// current reports whether no registration has changed and no group has freed a buffer since b was bound.
func (m *Manager) current(b *Binding) bool {
	return b.epoch == m.epoch.Load() && b.frees == m.cfg.Heap.frees.Load()
}

// Begin prepares b for one run: it keeps the registrations of b open, and exposes its heap buffers to the local
// ranks. If another goroutine has freed or deregistered memory since Valid or Bind, Begin binds b again, and it
// fails only if that fails.
//
// Even after an error, the caller must call End, once the run and any cleanup after a failure are over. Up to
// job.MaxInFlight bindings may be running at a time. Begin does nothing if b is already running.
func (m *Manager) Begin(b *Binding) error {
	if b.hasEntry || b.exposable { // the check is inlined, which matters to a small call
		return m.begin(b)
	}
	return nil
}

func (m *Manager) begin(b *Binding) error {
	if b.begun {
		return nil
	}
	b.begun = true

	if b.hasEntry {
		m.running.add(b)
		if !m.current(b) {
			if err := m.rebind(b); err != nil {
				return err
			}
		}
	}
	if b.exposable {
		m.exposeBuffers(b)
	}
	return nil
}

// rebind resolves the buffers of b again, because its entries may be closed. On success, b is running.
func (m *Manager) rebind(b *Binding) error {
	m.leave(b)
	dst, src := b.dst.memory, b.src.memory
	b.dst.release()
	b.src.release()

	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.resolve(b, dst, src); err != nil {
		m.invalidate() // b is incomplete
		return err
	}
	if b.hasEntry {
		m.running.add(b)
	}
	return nil
}

// exposeBuffers lets the local ranks access the buffers of b during one run.
//
// A slab is exposed to one group at a time. Meanwhile, other groups copy their buffers in that slab as they do
// for non-shared memory. The reason is that a failed collective may revoke the peers' access to whole pages. If
// another group were running a collective on a neighboring buffer in those pages, its data would be corrupted.
func (m *Manager) exposeBuffers(b *Binding) {
	j := b.job
	m.expose(&b.src, &j.Source)
	m.expose(&b.dst, &j.Result)
	if j.Method.WithinHost && m.cfg.Local.MayUseCMA(j.Layout.Collective.Reduces()) {
		j.Source.InHugePages = m.hugePages.record(b.src.unregistered.M)
		if !sameRange(b.dst.memory, b.src.memory) {
			m.hugePages.record(b.dst.unregistered.M)
		}
	}
}

// expose lets the local ranks access b if it is part of the heap and no other group has its slab.
func (m *Manager) expose(o *operand, b *job.Buffer) {
	v := o.view
	if v == nil {
		return
	}
	b.Shared = nil

	// m already has the slab if it also contains another buffer that is running.
	exposedBy := &v.slab.exposedBy
	if exposedBy.Load() != m && !exposedBy.CompareAndSwap(nil, m) {
		return
	}
	o.exposed = true
	v.slab.exposures++

	// Check for staleness only now that m has the slab. Until then, a failure in another group could have revoked
	// it.
	if !v.stale() {
		b.Shared = v.shared
	}
}

// End undoes Begin. It does nothing if b is not running.
func (m *Manager) End(b *Binding) {
	if b.begun {
		m.end(b)
	}
}

func (m *Manager) end(b *Binding) {
	b.begun = false
	if b.place == nil { // it has no view to expose either
		return
	}

	if b.exposable {
		b.src.unexpose()
		b.dst.unexpose()
	}
	m.leave(b)
}

// leave removes b from m.running, and deregisters what was kept only for b.
func (m *Manager) leave(b *Binding) {
	m.running.remove(b)
	if b.epoch != m.epoch.Load() {
		m.collectAfter(b)
	}
}

// collectAfter is the slow path of leave.
func (m *Manager) collectAfter(b *Binding) {
	// Taking the lock also waits for a goroutine that has seen b running and is still reading it.
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logDeferred(m.sweep())
	m.logDeferred(m.collect(b.src.registration))
	m.logDeferred(m.collect(b.dst.registration))
}

// CheckBinding returns an error if the pages of b were replaced while the NIC could access them.
func (m *Manager) CheckBinding(b *Binding) error {
	if m.caps.PinsMemory && b.stale() {
		return errRevoked
	}
	return nil
}
