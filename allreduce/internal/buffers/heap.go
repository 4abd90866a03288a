// Package buffers manages the memory that operations run on.
//
// A [Heap] holds the allocations of a process, independently of any group. A [Manager] belongs to
// one group: it registers memory with all the group's transports, and binds the caller's buffers to a
// job or a message.
//
//	process   Heap ----> slab ----> buffers returned by Manager.Alloc
//	                      ^
//	group     Manager -> view            a slab, registered with the group's transports
//	                  -> Registration    other memory, registered at the caller's request
//	                  -> Pins            the Registrations and Holds of a persistent request
//	                  -> Domain          a transport for sends and receives
//
//	call      Binding -> operand         a buffer, resolved to a view, a Registration or neither
//	          Message                    the same for a send or a receive
package buffers

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/lifetime"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
)

const (
	// alignment is the size of a cache line. No two buffers share one.
	alignment = 64
	// minSlab is the minimum size of a slab in bytes.
	minSlab = 256 << 10
	// slabGrowth makes a new slab at least 1/slabGrowth of all slabs so far. That wastes little
	// memory, and 10,000 buffers need only about 70 slabs.
	slabGrowth = 8
)

// A Heap tracks allocated buffers. The zero value is ready to use. It is safe for concurrent use.
type Heap struct {
	frees atomic.Uint64           // number of buffers freed; invalidates cached bindings
	slabs atomic.Pointer[[]*slab] // copy-on-write, so that find needs no lock
	mu    sync.Mutex              // guards writes to slabs, and each slab's bookkeeping
	users sync.Map                // its keys are of type User
}

// A slab is one allocation from which many buffers are carved, so that the thousands of tensors of a
// model need few mappings and registrations.
//
//	Heap.add        Heap.Free of its         sweep or Close of every
//	                   last buffer           Manager that has a view
//	-------> live -----------------> retired -----------------------> unmapped
//
// A retired slab is no longer in the Heap, and is never reused. It stays mapped because other groups
// may still have it registered.
type slab struct {
	alloc  extension.Allocation
	memory mem.Memory
	// refs counts the views of the slab, plus one until it is retired.
	refs atomic.Int32
	// hasFreed is set when the first buffer is freed.
	hasFreed atomic.Bool
	// retired is set when the last buffer is freed.
	retired atomic.Bool
	// exposedBy is the Manager whose peers may currently access the slab; see Manager.Begin.
	exposedBy atomic.Pointer[Manager]
	// exposures counts the running operands for which the Manager in exposedBy has exposed the slab. Only that
	// Manager accesses the field.
	exposures int

	// These fields are guarded by Heap.mu.
	free    []extent    // sorted and coalesced
	clean   int         // bytes from this offset on have never been used, and are zero
	buffers map[int]int // length by offset
	holds   []*Hold     // in no particular order
}

// extent is a range of bytes in a slab.
type extent struct{ off, n int }

func (e extent) end() int { return e.off + e.n }

// roundUp returns the space that a buffer of n bytes takes in a slab.
func roundUp(n int) int { return (n + alignment - 1) / alignment * alignment }

func (h *Heap) list() []*slab {
	if p := h.slabs.Load(); p != nil {
		return *p
	}
	return nil
}

// add takes ownership of a and returns it as an empty slab.
func (h *Heap) add(a extension.Allocation) *slab {
	s := &slab{
		alloc:   a,
		memory:  a.Memory(),
		buffers: map[int]int{},
	}
	s.free = []extent{{off: 0, n: s.memory.Len()}}
	s.refs.Store(1)

	h.mu.Lock()
	defer h.mu.Unlock()
	slabs := append(slices.Clone(h.list()), s)
	h.slabs.Store(&slabs)
	return s
}

// find returns the slab that contains m and the offset of m in it, or nil.
func (h *Heap) find(m mem.Memory) (*slab, int) {
	for _, s := range h.list() {
		if off, ok := mem.Contains(s.memory, m); ok && m.Kind() != mem.OnDevice {
			return s, off
		}
	}
	return nil, 0
}

// carve returns a buffer of n zero bytes from s, if s has enough space.
func (h *Heap) carve(s *slab, n int) (mem.Memory, bool) {
	h.mu.Lock()
	off, dirty, ok := s.reserve(n)
	h.mu.Unlock()
	if !ok {
		return mem.Memory{}, false
	}

	// Clearing a large buffer takes long, and needs no lock. The unused part is left untouched.
	m := s.memory.Slice(off, n)
	preempt.Clear(m.Bytes()[:dirty])
	return m, true
}

// findUnused is like find, but fails unless m is a whole buffer without holds. The caller holds h.mu.
func (h *Heap) findUnused(m mem.Memory) (*slab, int, error) {
	s, off := h.find(m)
	if s == nil || s.buffers[off] != m.Len() {
		return nil, 0, errs.Invalidf("free: not a whole buffer returned by Alloc, or already freed")
	}

	for _, hold := range s.holds {
		if mem.Overlap(hold.memory, m) {
			return nil, 0, errInUse(hold.user)
		}
	}
	return s, off, nil
}

func errInUse(user string) error {
	return errs.Invalidf("free: buffer is in use by %s; wait for started operations and close persistent requests first", user)
}

// Free frees a buffer returned by Manager.Alloc. A slab is unmapped when all its buffers are freed
// and every Manager that registered it has swept.
func (h *Heap) Free(m mem.Memory) error {
	h.mu.Lock()
	defer h.mu.Unlock()

	s, off, err := h.findUnused(m)
	if err != nil {
		return err
	}
	// Increment frees last, so that a Manager that sees the new count also sees whether s is retired.
	defer h.frees.Add(1)

	s.hasFreed.Store(true)
	s.release(off, m.Len())
	if len(s.buffers) > 0 {
		return nil
	}

	s.retired.Store(true)
	others := slices.DeleteFunc(slices.Clone(h.list()), func(other *slab) bool { return other == s })
	h.slabs.Store(&others)
	return s.unref()
}

// CheckLive returns an error if m is a part of the heap that has been freed.
func (h *Heap) CheckLive(m mem.Memory) error {
	if s, off := h.find(m); s != nil && m.Len() > 0 && s.hasFreed.Load() { // a short message cannot afford the lock
		return h.checkAllocated(s, off, m.Len(), false)
	}
	return nil
}

// A LivePair remembers two buffers that [Heap.AreLive] has accepted. It does not keep them reachable.
type LivePair struct {
	frees    uint64 // the value of Heap.frees then
	dst, src span
}

type span struct {
	address uintptr
	length  int
}

// AreLive reports whether CheckLive accepts both buffers. It needs no lookup if no buffer has ever been freed, or none since
// it accepted the same two with latest, which it updates.
func (h *Heap) AreLive(latest *LivePair, dst, src mem.Memory) bool {
	return h.frees.Load() == 0 || h.areLive(latest, dst, src)
}

func (h *Heap) areLive(latest *LivePair, dst, src mem.Memory) bool {
	pair := LivePair{frees: h.frees.Load(), dst: span{dst.Address(), dst.Len()}, src: span{src.Address(), src.Len()}}
	if pair == *latest {
		return true
	}
	if h.CheckLive(dst) != nil || h.CheckLive(src) != nil {
		return false
	}

	*latest = pair
	return true
}

// checkAllocated returns an error unless n bytes at off in s are allocated. If newView is set, it also counts a new view of s,
// under the same lock so that s cannot be retired in between.
func (h *Heap) checkAllocated(s *slab, off, n int, newView bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()

	if err := s.checkAllocated(off, n); err != nil {
		return err
	}
	if newView {
		s.refs.Add(1)
	}
	return nil
}

// A User runs operations on buffers without a Hold, which would be a measurable part of a small one. Manager.Free asks it instead.
type User interface {
	// Uses returns the name of an operation that uses a part of buf, or "".
	Uses(buf mem.Memory) (name string)
}

// AddUser makes u a user of h until RemoveUser.
func (h *Heap) AddUser(u User) { h.users.Store(u, nil) }

// RemoveUser undoes AddUser.
func (h *Heap) RemoveUser(u User) { h.users.Delete(u) }

// askUsers returns an error if a User uses buf. The caller holds no lock.
func (h *Heap) askUsers(buf mem.Memory) error {
	for u := range h.users.Range {
		if name := u.(User).Uses(buf); name != "" {
			return errInUse(name)
		}
	}
	return nil
}

// A Hold prevents buffers from being freed. It is a linked list with one element per buffer, so that a
// request needs a single pointer. A nil *Hold holds nothing.
type Hold struct {
	slab   *slab // nil once released
	index  int   // in slab.holds
	memory mem.Memory
	user   string
	next   *Hold

	onDevice *lifetime.State // replaces slab for device memory; nil once released
}

// Hold returns list extended by m, if m is part of the heap or on a device. user names the operation, for
// the error that Free returns meanwhile.
func (h *Heap) Hold(list *Hold, m mem.Memory, user string) *Hold {
	if life := m.Lifetime(); life != nil {
		life.Hold()
		return &Hold{onDevice: life, next: list}
	}

	s, _ := h.find(m)
	if s == nil {
		return list
	}

	hold := spareHolds.Get().(*Hold)
	hold.memory = m
	hold.user = user
	hold.next = list

	h.mu.Lock()
	defer h.mu.Unlock()
	s.addHold(hold)
	return hold
}

// spareHolds holds zero Holds, so that starting an operation on allocated buffers costs no more allocations than on
// others.
var spareHolds = sync.Pool{New: func() any { return new(Hold) }}

// Recycle is like Release for a result of Hold that the caller will not use again.
func (h *Heap) Recycle(list *Hold) {
	h.Release(list)
	for list != nil {
		hold := list
		list = hold.next
		*hold = Hold{}
		spareHolds.Put(hold)
	}
}

// holdAllocated is like Hold for a single buffer, but uses the caller's storage and fails if m has been
// freed. It reports whether hold needs to be released.
func (h *Heap) holdAllocated(hold *Hold, m mem.Memory, user string) (held bool, err error) {
	s, off := h.find(m)
	if s == nil {
		return false, nil
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if err := s.checkAllocated(off, m.Len()); err != nil {
		return false, err
	}
	*hold = Hold{memory: m, user: user}
	s.addHold(hold)
	return true, nil
}

// Release allows the buffers in list to be freed. It may be called more than once.
func (h *Heap) Release(list *Hold) {
	for hold := list; hold != nil; hold = hold.next {
		h.mu.Lock()
		if hold.slab != nil {
			hold.slab.removeHold(hold)
			hold.slab = nil
		}
		if hold.onDevice != nil {
			hold.onDevice.Release()
			hold.onDevice = nil
		}
		h.mu.Unlock()
	}
}

// reserve takes a buffer of n bytes from the first free extent that is large enough. The first dirty
// bytes of the buffer have been used before. The caller holds Heap.mu.
func (s *slab) reserve(n int) (off, dirty int, ok bool) {
	size := roundUp(n)
	i := slices.IndexFunc(s.free, func(e extent) bool { return e.n >= size })
	if i < 0 || s.retired.Load() {
		return 0, 0, false
	}

	off = s.free[i].off
	s.free[i].off += size
	s.free[i].n -= size
	if s.free[i].n == 0 {
		s.free = slices.Delete(s.free, i, i+1)
	}
	s.buffers[off] = n

	// This is not negative: a free extent starts at 0 or at the end of a buffer, so never beyond s.clean.
	dirty = min(n, s.clean-off)
	s.clean = max(s.clean, off+size)
	return off, dirty, true
}

// release undoes reserve for the buffer of n bytes at off. The caller holds Heap.mu.
func (s *slab) release(off, n int) {
	delete(s.buffers, off)
	i := s.nextFree(off)
	s.free = slices.Insert(s.free, i, extent{off: off, n: roundUp(n)})

	s.coalesce(i) // first, because the other call may move extent i
	if i > 0 {
		s.coalesce(i - 1)
	}
}

// coalesce merges free extent i with the next one, if they are adjacent.
func (s *slab) coalesce(i int) {
	next := i + 1
	if next < len(s.free) && s.free[i].end() == s.free[next].off {
		s.free[i].n += s.free[next].n
		s.free = slices.Delete(s.free, next, next+1)
	}
}

// nextFree returns the index of the first free extent that ends after off.
func (s *slab) nextFree(off int) int {
	i, _ := slices.BinarySearchFunc(s.free, off, func(e extent, off int) int {
		lastByte := e.end() - 1
		return lastByte - off
	})
	return i
}

// checkAllocated returns an error unless n bytes at off are allocated. The caller holds Heap.mu.
func (s *slab) checkAllocated(off, n int) error {
	i := s.nextFree(off)
	if overlapsFree := i < len(s.free) && s.free[i].off < off+n; overlapsFree {
		return errs.Invalidf("buffer has been freed")
	}
	return nil
}

// addHold adds hold to s. The caller holds Heap.mu.
func (s *slab) addHold(hold *Hold) {
	hold.slab = s
	hold.index = len(s.holds)
	s.holds = append(s.holds, hold)
}

// removeHold removes hold in constant time, by moving the last one into its place. The caller holds
// Heap.mu.
func (s *slab) removeHold(hold *Hold) {
	last := s.holds[len(s.holds)-1]
	last.index = hold.index
	s.holds[hold.index] = last
	s.holds = s.holds[:len(s.holds)-1]
}

// unref drops a reference, and unmaps s if that was the last.
func (s *slab) unref() error {
	if remaining := s.refs.Add(-1); remaining > 0 {
		return nil
	}
	return s.alloc.Close()
}
