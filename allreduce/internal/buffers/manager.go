package buffers

import (
	"errors"
	"log/slog"
	"slices"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// Config describes the transports of a group.
type Config struct {
	Heap *Heap
	// Transport carries messages.
	Transport transport.Transport
	// Local describes the ranks that share memory with this one. It is nil if there are none.
	Local *pipeline.LocalGroup
	// GPUDirect allows GPU memory to be registered with Transport.
	GPUDirect bool
	// Unexport, if not nil, ends the local ranks' access to registered GPU memory.
	Unexport func(mem.Memory) error
	Logger   *slog.Logger
}

// A Manager owns the memory registrations of one group. It is not safe for concurrent use.
type Manager struct {
	cfg  Config
	caps transport.Caps
	// oneTransport is set if the message transport also provides the shared memory.
	oneTransport bool

	views         []*view
	registrations []*Registration
	hugePages     hugePageCandidates

	frees uint64 // Heap.frees at the last sweep
	epoch uint64 // incremented whenever cached bindings become invalid
}

// A view is a slab registered with this group's transports.
type view struct {
	slab    *slab
	region  transport.MemoryRegion // for messages
	shared  transport.MemoryRegion // for local ranks, or nil; may equal region
	own     bool                   // this Manager created the slab, and allocates from it
	revoked bool                   // the slab was already revoked when the view was created
}

// NewManager returns a Manager without registrations.
func NewManager(cfg Config) *Manager {
	m := &Manager{cfg: cfg, caps: cfg.Transport.Caps(), hugePages: hugePageCandidates{}}
	m.oneTransport = cfg.Local != nil && any(cfg.Local.SharedMemory) == any(cfg.Transport)
	return m
}

// Close closes all registrations. Allocated buffers stay valid.
func (m *Manager) Close() (err error) {
	for _, r := range m.registrations {
		err = errors.Join(err, r.region.Close())
	}
	for _, v := range m.views {
		err = errors.Join(err, v.close())
	}
	m.registrations, m.views = nil, nil
	m.epoch++
	return err
}

// Alloc returns n > 0 zero bytes, aligned to a cache line. The memory is shared with the local ranks,
// if there are any, and stays valid until Heap.Free.
func (m *Manager) Alloc(n int) (mem.Memory, error) {
	if err := m.Sweep(); err != nil {
		return mem.Memory{}, err
	}
	heap, total := m.cfg.Heap, 0
	for _, v := range m.views {
		if !v.own || v.stale() { // a revoked slab can no longer be shared
			continue
		}
		if buf, ok := heap.carve(v.slab, n); ok {
			return buf, nil
		}
		total += v.slab.memory.Len()
	}
	size := roundUp(max(n, minSlab, total/slabGrowth))
	a, err := m.allocSlab(size)
	if err != nil && size > roundUp(n) { // the buffer alone may still fit
		a, err = m.allocSlab(roundUp(n))
	}
	if err != nil {
		return mem.Memory{}, err
	}
	buf, _ := heap.carve(heap.add(a), n)
	v, _, err := m.viewOf(buf)
	if err != nil {
		return mem.Memory{}, errors.Join(err, heap.Free(buf))
	}
	v.own = true
	return buf, nil
}

func (m *Manager) allocSlab(n int) (transport.Allocation, error) {
	if m.cfg.Local != nil {
		a, err := m.cfg.Local.SharedMemory.Alloc(n)
		if !errors.Is(err, syscall.EFBIG) {
			return a, err
		}
		m.cfg.Logger.Warn("cannot allocate shared memory, falling back to private memory", "cause", err)
	}
	block, err := mem.AllocWith(n, mem.AllocOptions{HugePages: true})
	return privateAllocation{block}, err
}

// privateAllocation is a slab that no other process maps.
type privateAllocation struct{ *mem.Block }

func (privateAllocation) Revoked() bool { return false }

// viewOf returns the view of the slab that contains buf and the offset of buf in it, registering the
// slab on first use. It returns nil if buf is not part of the heap.
func (m *Manager) viewOf(buf mem.Memory) (v *view, off int, err error) {
	s, off := m.cfg.Heap.find(buf)
	if s == nil {
		return nil, 0, nil
	}
	i := slices.IndexFunc(m.views, func(v *view) bool { return v.slab == s && !v.stale() })
	if err := m.cfg.Heap.checkAllocated(s, off, buf.Len(), i < 0); err != nil {
		return nil, 0, err
	}
	if i >= 0 {
		return m.views[i], off, nil
	}
	v = &view{slab: s, revoked: s.alloc.Revoked()}
	if err := m.open(v); err != nil {
		return nil, 0, errors.Join(err, v.close())
	}
	m.views = append(m.views, v)
	return v, off, nil
}

// open registers the slab of v with the group's transports.
func (m *Manager) open(v *view) (err error) {
	if m.cfg.Local != nil {
		v.shared, err = m.cfg.Local.SharedMemory.Share(v.slab.alloc)
		switch {
		case errors.Is(err, transport.ErrNotSupported):
			m.cfg.Logger.Warn("cannot share a buffer with this group's local ranks, falling back to copies; "+
				"allocate it again with this group for full speed", "cause", err)
		case err != nil:
			return err
		case m.oneTransport:
			v.region = v.shared
			return nil
		}
	}
	var refused error
	if v.region, refused, err = staging.TryRegister(m.cfg.Transport, v.slab.memory); refused != nil {
		m.cfg.Logger.Warn("cannot register a buffer, falling back to staging copies", "cause", refused)
	}
	return err
}

// stale reports whether the slab's pages were replaced after v registered them.
func (v *view) stale() bool { return v != nil && v.revoked != v.slab.alloc.Revoked() }

func (v *view) close() (err error) {
	if v.region != nil && v.region != v.shared {
		err = v.region.Close()
	}
	if v.shared != nil {
		err = errors.Join(err, v.shared.Close())
	}
	return errors.Join(err, v.slab.unref())
}

// Sweep deregisters the slabs that have been retired. No operation may be running.
func (m *Manager) Sweep() (err error) {
	frees := m.cfg.Heap.frees.Load()
	if frees == m.frees {
		return nil
	}
	m.frees = frees
	m.epoch++
	m.views = slices.DeleteFunc(m.views, func(v *view) bool {
		unused := v.slab.retired.Load() || v.stale()
		if unused {
			err = errors.Join(err, v.close())
		}
		return unused
	})
	return err
}

// A Registration is a reference-counted registration of the caller's memory.
type Registration struct {
	region     transport.MemoryRegion
	allocation DeviceAllocation
	refs       int
}

// Register registers buf, or adds a reference to the registration of the same range. It returns nil
// for heap memory, which stays registered until it is freed.
func (m *Manager) Register(buf mem.Memory) (*Registration, error) {
	if v, _, err := m.viewOf(buf); v != nil || err != nil || buf.Len() == 0 {
		return nil, err
	}
	for _, r := range m.registrations {
		if sameRange(r.region.Memory(), buf) {
			if err := r.allocation.Check(); err != nil {
				return nil, err
			}
			r.refs++
			return r, nil
		}
	}
	r := &Registration{region: &staging.Unregistered{M: buf}, allocation: AllocationOf(buf), refs: 1}
	if err := r.allocation.Check(); err != nil {
		return nil, err
	}
	if !onDevice(buf) || m.cfg.GPUDirect && m.caps.Supports(mem.OnDevice) {
		switch region, err := m.cfg.Transport.Register(buf); {
		case err == nil:
			r.region = region
		case onDevice(buf):
			m.cfg.Logger.Info("cannot register a GPU buffer, falling back to host staging", "cause", err)
		default:
			return nil, err
		}
	}
	m.registrations = append(m.registrations, r)
	m.epoch++
	return r, nil
}

// RegisterIfNeeded is like Register for the buffer of a persistent request. It returns nil if buf is
// inside a registered range or cannot be registered; operations on it work either way.
func (m *Manager) RegisterIfNeeded(buf mem.Memory) *Registration {
	if r, _ := m.registrationOf(buf); r != nil && !sameRange(r.region.Memory(), buf) {
		return nil
	}
	r, err := m.Register(buf)
	if err != nil {
		m.cfg.Logger.Info("cannot register a buffer, falling back to staging copies", "cause", err)
	}
	return r
}

// Deregister drops a reference to r. It does nothing if r is nil or the Manager is closed.
func (m *Manager) Deregister(r *Registration) error {
	i := slices.Index(m.registrations, r)
	if i < 0 {
		return nil
	}
	if r.refs--; r.refs > 0 {
		return nil
	}
	m.registrations = slices.Delete(m.registrations, i, i+1)
	m.epoch++
	if buf := r.region.Memory(); onDevice(buf) && m.cfg.Unexport != nil {
		return errors.Join(m.cfg.Unexport(buf), r.region.Close())
	}
	return r.region.Close()
}

// registrationOf returns a registration that contains buf and the offset of buf in it, or nil.
func (m *Manager) registrationOf(buf mem.Memory) (*Registration, int) {
	for _, r := range m.registrations {
		if off, ok := mem.Contains(r.region.Memory(), buf); ok {
			return r, off
		}
	}
	return nil, 0
}

func sameRange(a, b mem.Memory) bool { return a.Address() == b.Address() && a.Len() == b.Len() }

func onDevice(m mem.Memory) bool { return m.Kind() == mem.OnDevice && m.Len() > 0 }
