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
//
// A failed collective of any group may revoke the slab, which replaces its pages with private copies
// at the same addresses. The NIC and the peers still refer to the old pages, so the view is then stale
// and the slab needs a new one.
type view struct {
	slab    *slab
	region  transport.MemoryRegion // for messages
	shared  transport.MemoryRegion // for local ranks, or nil; may equal region
	own     bool                   // this Manager created the slab, and allocates from it
	revoked bool                   // the slab was already revoked when the view was created
}

// stale reports whether the slab's pages were replaced after v registered them. v may be nil.
func (v *view) stale() bool { return v != nil && v.revoked != v.slab.alloc.Revoked() }

// close deregisters the slab and drops the reference to it.
func (v *view) close() error {
	var err error
	if v.region != nil && v.region != v.shared {
		err = v.region.Close()
	}
	if v.shared != nil {
		err = errors.Join(err, v.shared.Close())
	}
	return errors.Join(err, v.slab.unref())
}

// NewManager returns a Manager without registrations.
func NewManager(cfg Config) *Manager {
	return &Manager{
		cfg:          cfg,
		caps:         cfg.Transport.Caps(),
		oneTransport: cfg.Local != nil && any(cfg.Local.SharedMemory) == any(cfg.Transport),
		hugePages:    hugePageCandidates{},
	}
}

// Close closes all registrations. Allocated buffers stay valid.
func (m *Manager) Close() error {
	var err error
	for _, r := range m.registrations {
		err = errors.Join(err, r.region.Close())
	}
	for _, v := range m.views {
		err = errors.Join(err, v.close())
	}

	m.registrations = nil
	m.views = nil
	m.epoch++
	return err
}

// Alloc returns n > 0 zero bytes, aligned to a cache line. The memory is shared with the local ranks,
// if there are any, and stays valid until Heap.Free.
func (m *Manager) Alloc(n int) (mem.Memory, error) {
	if err := m.Sweep(); err != nil {
		return mem.Memory{}, err
	}

	// Only this Manager's own slabs are sure to be the right kind of memory for its group.
	slabBytes := 0
	for _, v := range m.views {
		if !v.own || v.stale() { // a revoked slab can no longer be shared
			continue
		}
		if buf, ok := m.cfg.Heap.carve(v.slab, n); ok {
			return buf, nil
		}
		slabBytes += v.slab.memory.Len()
	}

	preferred := roundUp(max(n, minSlab, slabBytes/slabGrowth))
	return m.allocInNewSlab(n, preferred)
}

// allocInNewSlab returns n bytes from a new slab, which has the preferred size if possible.
func (m *Manager) allocInNewSlab(n, preferred int) (mem.Memory, error) {
	allocation, err := m.allocSlab(preferred)
	if err != nil && preferred > roundUp(n) { // the buffer alone may still fit
		allocation, err = m.allocSlab(roundUp(n))
	}
	if err != nil {
		return mem.Memory{}, err
	}

	heap := m.cfg.Heap
	s := heap.add(allocation)
	buf, _ := heap.carve(s, n) // cannot fail: s is empty and large enough
	v, _, err := m.viewOf(buf)
	if err != nil {
		return mem.Memory{}, errors.Join(err, heap.Free(buf)) // which also retires s
	}
	v.own = true
	return buf, nil
}

// allocSlab allocates shareable memory if the group has local ranks, and private memory otherwise.
func (m *Manager) allocSlab(n int) (transport.Allocation, error) {
	if m.cfg.Local != nil {
		// Shared memory is a file, so it is subject to a size limit that private memory is not.
		allocation, err := m.cfg.Local.SharedMemory.Alloc(n)
		if !errors.Is(err, syscall.EFBIG) {
			return allocation, err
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
	needsView := i < 0 // which will own a reference to s
	if err := m.cfg.Heap.checkAllocated(s, off, buf.Len(), needsView); err != nil {
		return nil, 0, err
	}
	if !needsView {
		return m.views[i], off, nil
	}

	v = &view{slab: s, revoked: s.alloc.Revoked()}
	if err := m.open(v); err != nil {
		return nil, 0, errors.Join(err, v.close())
	}
	m.views = append(m.views, v)
	return v, off, nil
}

// open registers the slab of v with the group's transports. If one of them declines, operations on the
// slab still work, through copies.
func (m *Manager) open(v *view) error {
	if m.cfg.Local != nil {
		var err error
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

	region, pinErr, err := staging.TryRegister(m.cfg.Transport, v.slab.memory)
	v.region = region
	if pinErr != nil {
		m.cfg.Logger.Warn("cannot register a buffer, falling back to staging copies", "cause", pinErr)
	}
	return err
}

// Sweep closes the views of the slabs that have been retired or revoked. It does nothing unless a buffer
// has been freed since the previous call. No operation may be running.
func (m *Manager) Sweep() error {
	frees := m.cfg.Heap.frees.Load()
	if frees == m.frees {
		return nil
	}
	m.frees = frees
	m.epoch++ // a cached binding may refer to a freed buffer, even if its slab is still live

	var err error
	kept := m.views[:0]
	for _, v := range m.views {
		if v.slab.retired.Load() || v.stale() {
			err = errors.Join(err, v.close())
		} else {
			kept = append(kept, v)
		}
	}
	clear(m.views[len(kept):])
	m.views = kept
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
	v, _, err := m.viewOf(buf)
	if err != nil {
		return nil, err
	}
	if v != nil || buf.Len() == 0 {
		return nil, nil
	}

	for _, r := range m.registrations {
		if !sameRange(r.region.Memory(), buf) {
			continue
		}
		if err := r.allocation.Check(); err != nil {
			return nil, err
		}
		r.refs++
		return r, nil
	}

	allocation := AllocationOf(buf)
	if err := allocation.Check(); err != nil {
		return nil, err
	}
	region, err := m.registerRegion(buf)
	if err != nil {
		return nil, err
	}
	r := &Registration{region: region, allocation: allocation, refs: 1}
	m.registrations = append(m.registrations, r)
	m.epoch++
	return r, nil
}

// registerRegion registers buf with the transport. GPU memory that the transport cannot access gets a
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
		m.cfg.Logger.Info("cannot register a GPU buffer, falling back to host staging", "cause", err)
	}
	return &staging.Unregistered{M: buf}, nil
}

// RegisterIfNeeded is like Register for the buffer of a persistent request. It returns nil if buf is
// inside a registered range or cannot be registered; operations on it work either way.
func (m *Manager) RegisterIfNeeded(buf mem.Memory) *Registration {
	// An enclosing registration already covers buf. One of the same range gets another reference.
	enclosing, _ := m.registrationOf(buf)
	if enclosing != nil && !sameRange(enclosing.region.Memory(), buf) {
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
	r.refs--
	if r.refs > 0 {
		return nil
	}
	m.registrations = slices.Delete(m.registrations, i, i+1)
	m.epoch++

	buf := r.region.Memory()
	if onDevice(buf) && m.cfg.Unexport != nil {
		unexportErr := m.cfg.Unexport(buf)
		return errors.Join(unexportErr, r.region.Close())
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
