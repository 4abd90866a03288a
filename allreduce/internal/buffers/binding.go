package buffers

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// minExposed is the message size in bytes below which the ranks of a host always copy through their
// control segments, so that exposing a buffer to them has no benefit.
const minExposed = 1 << 10

// errRevoked fails an operation whose NIC may have accessed pages that are no longer mapped.
var errRevoked = errors.New("buffer was remapped during the operation because a collective of another group failed on it")

// An Operand is a buffer resolved to a memory region. It must not be copied while it is bound.
type Operand struct {
	view         *view                  // nil unless the buffer is part of the heap
	temporary    transport.MemoryRegion // registered for this binding only, or nil
	unregistered staging.Unregistered
}

// Release drops the references to the caller's memory.
func (o *Operand) Release() {
	if o.temporary != nil {
		_ = o.temporary.Close() // fails only after the transport has reported an error
	}
	*o = Operand{}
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
	dst, src Operand
	epoch    uint64 // Manager.epoch when it was bound
	// exposable is set if local ranks may access the buffers directly; see Manager.Begin.
	exposable bool
}

// Temporary reports whether b holds registrations that must be released after one run.
func (b *Binding) Temporary() bool { return b.src.temporary != nil || b.dst.temporary != nil }

func (b *Binding) stale() bool { return b.src.view.stale() || b.dst.view.stale() }

// Release unbinds b and drops the references to the caller's memory.
func (b *Binding) Release() {
	if b.job != nil {
		b.job.ClearBuffers()
		b.src.Release()
		b.dst.Release()
		b.job = nil
	}
}

// Bind sets the buffers of j, releasing whatever b was bound to.
func (m *Manager) Bind(b *Binding, j *job.Job, dst, src mem.Memory) error {
	b.Release()
	if err := m.Sweep(); err != nil {
		return err
	}
	b.job = j
	b.epoch = m.epoch
	b.exposable = m.cfg.Local != nil && j.MaxSourceLen >= minExposed
	j.OnDevice = onDevice(dst) || onDevice(src)

	// A job that runs in memory shared between processes passes no host buffer to the transport.
	betweenLocalProcesses := m.oneTransport && !m.caps.InProcess
	staged := j.OnDevice || (betweenLocalProcesses && m.cfg.Local.Runs(j))

	var err error
	j.Source, err = m.bindOperand(&b.src, src, staged)
	if err != nil {
		b.Release()
		return err
	}
	if sameRange(dst, src) { // in place; b.src owns any temporary registration
		j.Result = j.Source
		b.dst.view = b.src.view
		return nil
	}
	j.Result, err = m.bindOperand(&b.dst, dst, staged)
	if err != nil {
		b.Release()
	}
	return err
}

// BindMessage resolves buf for a point-to-point operation. The caller releases o afterward.
func (m *Manager) BindMessage(o *Operand, buf mem.Memory) (job.Buffer, error) {
	return m.bindOperand(o, buf, onDevice(buf))
}

// bindOperand resolves buf to the first of these that applies: the view of its slab, a Registration
// that contains it, no registration at all, or one for this binding only. If staged is set, the
// transport never accesses host memory in buf.
func (m *Manager) bindOperand(o *Operand, buf mem.Memory, staged bool) (b job.Buffer, err error) {
	if buf.Len() == 0 {
		return b, nil
	}

	o.view, b.Off, err = m.viewOf(buf)
	if err != nil {
		return b, err
	}
	if o.view != nil { // Begin sets b.Shared for each run
		b.Region = o.view.region
		return b, nil
	}

	registration, off := m.registrationOf(buf)
	switch {
	case registration != nil && (!staged || onDevice(buf)):
		if err := registration.allocation.Check(); err != nil {
			return b, err
		}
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
	if b.epoch != m.epoch {
		return false
	}
	if m.frees != m.cfg.Heap.frees.Load() { // a buffer was freed, and Sweep has not changed the epoch yet
		return false
	}
	if b.exposable || m.caps.PinsMemory { // peers and NICs would still access replaced pages
		return !b.stale()
	}
	return true
}

// Begin prepares b for one run by exposing its heap buffers to the local ranks. The caller calls End
// after the run and after any cleanup that a failure requires.
//
// A slab is exposed to one group at a time, and other groups copy it like non-shared memory
// meanwhile. This is necessary because a failed collective may revoke peer access to whole pages,
// which would corrupt another group's collective on a neighboring buffer.
func (m *Manager) Begin(b *Binding) {
	if b.exposable {
		m.begin(b)
	}
}

// begin is the slow path of Begin, which must stay small enough to be inlined.
func (m *Manager) begin(b *Binding) {
	j := b.job
	m.expose(b.src.view, &j.Source)
	m.expose(b.dst.view, &j.Result)
	if m.cfg.Local.MayUseCMA(j.Layout.Collective.Reduces()) {
		m.hugePages.record(b.src.unregistered.M)
		m.hugePages.record(b.dst.unregistered.M)
	}
}

// expose lets the local ranks access b if it is part of the heap and no other group has its slab.
func (m *Manager) expose(v *view, b *job.Buffer) {
	if v == nil {
		return
	}
	b.Shared = nil

	// m already has the slab if it also contains the other buffer of this run.
	exposedBy := &v.slab.exposedBy
	acquired := exposedBy.Load() == m
	if !acquired {
		acquired = exposedBy.CompareAndSwap(nil, m)
	}
	// Check only now. Until m had the slab, a failure in another group could revoke it.
	if acquired && !v.stale() {
		b.Shared = v.shared
	}
}

// End undoes Begin.
func (m *Manager) End(b *Binding) {
	if b.exposable {
		m.unexpose(b.src.view)
		m.unexpose(b.dst.view)
	}
}

func (m *Manager) unexpose(v *view) {
	if v != nil && v.slab.exposedBy.Load() == m {
		v.slab.exposedBy.Store(nil)
	}
}

// CheckOperand returns an error if the pages of o were replaced while the NIC could access them.
func (m *Manager) CheckOperand(o *Operand) error {
	if m.caps.PinsMemory && o.view.stale() {
		return errRevoked
	}
	return nil
}

// CheckBinding is CheckOperand for both buffers of b.
func (m *Manager) CheckBinding(b *Binding) error {
	if m.caps.PinsMemory && b.stale() {
		return errRevoked
	}
	return nil
}

// CountCMAUse records that buf may be accessed with cross-memory attach; see hugePageCandidates.
func (m *Manager) CountCMAUse(buf mem.Memory) {
	if s, _ := m.cfg.Heap.find(buf); s == nil {
		m.hugePages.record(buf)
	}
}
