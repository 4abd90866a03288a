package buffers

import (
	"errors"
	"slices"
	"syscall"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A view is a slab registered with this group's transports.
//
// When a collective fails, in any group, it may revoke the slab so that peers can no longer access it. That
// replaces the slab's pages with private copies at the same addresses. The registrations of a view still refer
// to the old pages. The view is then stale, and the group creates a new one when it next uses the slab.
type view struct {
	entry
	slab    *slab
	shared  transport.MemoryRegion // for local ranks, or nil; may equal region
	own     bool                   // this Manager created the slab, and allocates from it
	revoked bool                   // the slab was already revoked when the view was created
}

// stale reports whether the slab's pages were replaced after v registered them. v may be nil.
func (v *view) stale() bool { return v != nil && v.revoked != v.slab.alloc.Revoked() }

// obsolete reports whether no later operation can use v.
func (v *view) obsolete() bool { return v.slab.retired.Load() || v.stale() }

// closeView deregisters the slab of v and drops the reference to it.
func (m *Manager) closeView(v *view) error {
	err := v.closeRegions()
	if v.shared != nil && v.shared != v.region {
		err = errors.Join(err, v.shared.Close())
	}
	return errors.Join(err, v.slab.unref())
}

// Alloc returns n > 0 zero bytes, aligned to a cache line. The memory is shared with the local ranks,
// if there are any, and stays valid until it is freed.
func (m *Manager) Alloc(n int) (mem.Memory, error) {
	m.allocMu.Lock()
	defer m.allocMu.Unlock()

	slabs, err := m.ownSlabs()
	if err != nil {
		return mem.Memory{}, err
	}
	slabBytes := 0
	for _, s := range slabs {
		if buf, ok := m.cfg.Heap.carve(s, n); ok {
			return buf, nil
		}
		slabBytes += s.memory.Len()
	}

	preferred := roundUp(max(n, minSlab, slabBytes/slabGrowth))
	return m.allocInNewSlab(n, preferred)
}

// ownSlabs returns the slabs that Alloc may use. They must have been created by m, because another group's slab
// may be the wrong kind of memory for this group. They must not be revoked, because a revoked slab can no
// longer be shared.
func (m *Manager) ownSlabs() ([]*slab, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return nil, errs.ErrClosed
	}
	if err := m.sweepIfFreed(); err != nil {
		return nil, err
	}

	slabs := make([]*slab, 0, len(m.views))
	for _, v := range m.views {
		if v.own && !v.obsolete() {
			slabs = append(slabs, v.slab)
		}
	}
	return slabs, nil
}

// allocInNewSlab returns n bytes from a new slab, which has the preferred size if possible. The caller
// holds m.allocMu, so m cannot be closed meanwhile.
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

	m.mu.Lock()
	defer m.mu.Unlock()
	v, _, err := m.openViewOf(buf)
	if err != nil {
		freeErr := heap.Free(buf) // which also retires s
		return mem.Memory{}, errors.Join(err, freeErr, m.sweepIfFreed())
	}
	v.own = true
	return buf, nil
}

// allocSlab allocates shareable memory if the group has local ranks, and private memory otherwise.
func (m *Manager) allocSlab(n int) (extension.Allocation, error) {
	if m.cfg.Local != nil {
		// Shared memory is a file, so it is subject to a size limit that private memory is not.
		allocation, err := m.cfg.Local.SharedMemory.Alloc(n)
		if !errors.Is(err, syscall.EFBIG) {
			return allocation, err
		}
		m.cfg.Logger.Warn("cannot allocate shared memory, falling back to private memory", "cause", err, cause.SharedMemory.Attr())
	}

	block, err := mempool.AllocHuge(n)
	return privateAllocation{block}, err
}

// privateAllocation is a slab that no other process maps.
type privateAllocation struct{ *mem.Block }

func (privateAllocation) Revoked() bool { return false }

// Free is Heap.Free, but first asks the users of the heap, and afterward deregisters a slab that has become empty. It may be
// called after Close.
func (m *Manager) Free(buf mem.Memory) error {
	if err := m.cfg.Heap.askUsers(buf); err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.cfg.Heap.Free(buf); err != nil {
		return err
	}
	return m.sweepIfFreed()
}

// viewOf returns the view of the slab that contains buf and the offset of buf in it, creating the view
// on first use. It returns nil if buf is not part of the heap. The caller holds m.mu.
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

	v = &view{entry: entry{memory: s.memory}, slab: s, revoked: s.alloc.Revoked()}
	m.views = append(m.views, v)
	return v, off, nil
}

// openViewOf is like viewOf, and also registers the slab with the transports of collectives.
func (m *Manager) openViewOf(buf mem.Memory) (v *view, off int, err error) {
	v, off, err = m.viewOf(buf)
	if v != nil && v.region == nil {
		err = m.open(v)
	}
	if err != nil {
		return nil, 0, err
	}
	return v, off, nil
}

// open sets v.shared and v.region. If a transport declines, operations on the slab still work, through
// copies. After an error, it may be called again.
func (m *Manager) open(v *view) error {
	if m.cfg.Local != nil && v.shared == nil {
		shared, err := m.cfg.Local.SharedMemory.Share(v.slab.alloc)
		switch {
		case errors.Is(err, transport.ErrNotSupported):
			m.cfg.Logger.Warn("cannot share a buffer with this group's local ranks, falling back to copies; "+
				"allocate it again with this group for full speed", "cause", err)
		case err != nil:
			return err
		default:
			v.shared = shared
		}
	}
	if m.oneTransport && v.shared != nil {
		v.region = v.shared
		return nil
	}

	region, pinErr, err := staging.TryRegister(m.cfg.Transport, v.memory)
	if err != nil {
		return err
	}
	if staging.DeservesWarning(pinErr) {
		m.cfg.Logger.Warn("cannot register a buffer, falling back to staging copies", "cause", pinErr, cause.Registration.Attr())
	}
	v.region = region
	return nil
}

// sweepIfFreed sweeps if any group has freed a buffer since the previous call. The caller holds m.mu.
func (m *Manager) sweepIfFreed() error {
	frees := m.cfg.Heap.frees.Load()
	if frees == m.frees {
		return nil
	}
	m.frees = frees
	return m.sweep()
}

// sweep closes the obsolete views that no operation uses. The caller holds m.mu.
func (m *Manager) sweep() error {
	running := m.invalidate()

	var err error
	kept := m.views[:0]
	for _, v := range m.views {
		inUse := v.messages > 0 || running.uses(&v.entry)
		if v.obsolete() && !inUse {
			err = errors.Join(err, m.closeView(v))
		} else {
			kept = append(kept, v)
		}
	}
	clear(m.views[len(kept):])
	m.views = kept
	return err
}
