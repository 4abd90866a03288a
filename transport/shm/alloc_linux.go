package shm

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// revokeStep is the number of bytes that Revoke copies at a time. It bounds the extra memory used.
const revokeStep = 16 << 20

// allocation implements extension.Allocation. It is freed once it and all its regions are closed.
//
// After a failed collective, a slow peer might still write to the allocation. revoke prevents that by making
// its pages private to this process, without changing their addresses or contents. Each page goes through these
// states:
//
//	         mapPrivate                   forceCopy             punchHole
//	shared  ------------>  copy-on-write  ---------->  copied  ----------->  shared page released
//
// A peer's writes can show through until the page is copied. Afterwards they go to the file, which
// this process no longer reads.
type allocation struct {
	arena   *arena // a reference that the allocation holds
	segment *segment
	memory  mem.Memory  // the requested bytes of segment
	revoked atomic.Bool // set under mu, before the first page is replaced

	mu      sync.Mutex
	regions int // open regions, in all transports
	closed  bool
	private []bool // by page: remapped by revoke; nil until then
}

func (a *allocation) Memory() mem.Memory { return a.memory }

func (a *allocation) Revoked() bool {
	if !a.revoked.Load() {
		return false
	}

	// revoke holds the lock until it has replaced the pages. Wait for that.
	a.mu.Lock()
	defer a.mu.Unlock()
	return true
}

func (a *allocation) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return &transport.OpError{Transport: Name, Op: "free", Peer: -1, Err: transport.ErrClosed}
	}
	a.closed = true
	return a.freeIfUnused()
}

// addRegion counts a new region of a transport whose peers have access to the given arena.
func (a *allocation) addRegion(accessible *arena) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.closed:
		return fmt.Errorf("the allocation is %w", transport.ErrClosed)
	case a.revoked.Load():
		return fmt.Errorf("%w: the allocation is revoked", transport.ErrNotSupported)
	case a.arena != accessible:
		return fmt.Errorf("%w: the allocation was made with Config.Dir %q, want %q",
			transport.ErrNotSupported, a.arena.cfg.Dir, accessible.cfg.Dir)
	}
	a.regions++
	return nil
}

// removeRegion undoes addRegion.
func (a *allocation) removeRegion() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.regions--
	return a.freeIfUnused()
}

// freeIfUnused frees the memory if a and all its regions are closed. The caller holds a.mu.
func (a *allocation) freeIfUnused() error {
	if !a.closed || a.regions > 0 {
		return nil
	}
	defer a.arena.release()
	a.arena.untrack(a)
	return a.arena.free(a.segment)
}

// revoke replaces the pages that overlap [off, off+n) with private copies and releases the shared
// pages.
func (a *allocation) revoke(off, n int) error {
	if n == 0 {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.private == nil {
		a.private = make([]bool, len(a.segment.bytes)/pageSize)
	}

	page := off / pageSize
	end := roundToPages(off+n) / pageSize
	for page < end {
		pages := a.runLength(page, end)
		if err := a.revokeRun(page, pages); err != nil {
			return err
		}
		page += pages
	}
	return nil
}

// runLength returns how many of the pages [first, end) to revoke in one step: the leading ones that
// are all shared or all private, up to revokeStep bytes. The caller holds a.mu.
func (a *allocation) runLength(first, end int) int {
	end = min(first+revokeStep/pageSize, end)
	pages := 1
	for first+pages < end && a.private[first+pages] == a.private[first] {
		pages++
	}
	return pages
}

// revokeRun revokes a run of pages that are all shared or all private. The caller holds a.mu.
func (a *allocation) revokeRun(first, pages int) error {
	b := a.segment.bytes[first*pageSize:][:pages*pageSize]
	fileOff := a.segment.off + int64(first*pageSize)

	// Another transport may have revoked the pages already, and remapping them would discard their
	// contents. The remaining steps are safe to repeat, and finish a revocation that failed halfway.
	if !a.private[first] {
		if err := hostmem.CheckAvailable(len(b)); err != nil {
			return fmt.Errorf("copy shared memory: %w", err)
		}

		// A pipe may be lending these pages to a peer. Store revoked, then increment the epoch, and
		// only then replace the pages; see makeLoan and readLoan.
		a.revoked.Store(true)
		a.arena.notify()
		if err := mapPrivate(b, a.arena.fd, fileOff); err != nil {
			return fmt.Errorf("remap %d bytes of shared memory: %w", len(b), err)
		}
		for i := range pages {
			a.private[first+i] = true
		}
	}

	// Copy before punching the hole, which zeroes every page that is still backed by the file.
	if err := forceCopy(b); err != nil {
		return fmt.Errorf("copy %d bytes of shared memory: %w", len(b), err)
	}
	a.arena.punchHole(fileOff, len(b))
	return nil
}

// region is an allocation registered with one transport.
type region struct {
	transport.MemoryRegion // the registration for messages
	t                      *shmTransport
	alloc                  *allocation // nil after Close
}

// Close deregisters the region without changing the allocation's contents.
func (r *region) Close() error {
	if err := r.MemoryRegion.Close(); err != nil { // also rejects a second Close
		return err
	}
	a := r.alloc
	r.t.local.removeRegion(a, r) // first, because ownSegment reads r.alloc
	r.alloc = nil
	return a.removeRegion()
}

// addRegion records r, a new region of a.
func (g *localGroup) addRegion(a *allocation, r *region) {
	g.mu.Lock()
	defer g.mu.Unlock()
	key := uint64(a.segment.off)
	g.regions[key] = append(g.regions[key], r)
}

// removeRegion undoes addRegion.
func (g *localGroup) removeRegion(a *allocation, r *region) {
	g.mu.Lock()
	defer g.mu.Unlock()
	key := uint64(a.segment.off)
	g.regions[key] = slices.DeleteFunc(g.regions[key], func(other *region) bool { return other == r })
	if len(g.regions[key]) == 0 {
		delete(g.regions, key)
	}
}

// ownSegment returns this rank's segment at offset off if it has an open region, and nil otherwise.
func (g *localGroup) ownSegment(off uint64) *segment {
	g.mu.Lock()
	defer g.mu.Unlock()
	if regions := g.regions[off]; len(regions) > 0 {
		return regions[0].alloc.segment
	}
	return nil
}

// Unwrap returns the registration that package stream uses for messages.
func (r *region) Unwrap() transport.MemoryRegion { return r.MemoryRegion }

var (
	errNotMapped = fmt.Errorf("%w: shared memory is not mapped; call Map first", transport.ErrInvalid)
	errNotLocal  = fmt.Errorf("%w: not a local peer", transport.ErrInvalid)
)

// Alloc implements [extension.SharedMemory]. The memory is page-aligned.
func (t *shmTransport) Alloc(n int) (extension.Allocation, error) {
	g := &t.local
	if g.arena == nil {
		return nil, t.OpError("alloc", -1, errNotMapped)
	}
	if n < 0 || n > math.MaxInt/2 { // the limit keeps rounding from overflowing
		return nil, t.OpError("alloc", -1, fmt.Errorf("%w: size %d is out of range", transport.ErrInvalid, n))
	}

	s, err := g.arena.alloc(n)
	if err != nil {
		return nil, t.OpError("alloc", -1, err)
	}
	a := &allocation{
		arena:   g.arena.retain(),
		segment: s,
		memory:  mem.Bytes(s.bytes[:n:n]),
	}
	g.arena.track(a)
	return a, nil
}

// Share implements [extension.SharedMemory]. It accepts the allocations of every shm transport
// with the same Config.Dir.
func (t *shmTransport) Share(a extension.Allocation) (transport.MemoryRegion, error) {
	g := &t.local
	if g.arena == nil {
		return nil, t.OpError("share", -1, errNotMapped)
	}
	alloc, ok := a.(*allocation)
	if !ok {
		return nil, t.OpError("share", -1, fmt.Errorf("%w: %T is not an shm allocation", transport.ErrNotSupported, a))
	}

	if err := alloc.addRegion(g.arena); err != nil {
		return nil, t.OpError("share", -1, err)
	}
	inner, err := t.Register(alloc.memory)
	if err != nil {
		removeErr := alloc.removeRegion()
		return nil, errors.Join(err, removeErr)
	}

	r := &region{MemoryRegion: inner, t: t, alloc: alloc}
	g.addRegion(alloc, r)
	return r, nil
}

// allocationOf returns the allocation behind r, or nil unless r is an open region from t.Share.
func (t *shmTransport) allocationOf(r transport.MemoryRegion) *allocation {
	if own, ok := r.(*region); ok && own.t == t {
		return own.alloc
	}
	return nil
}

// Address implements [extension.SharedMemory].
func (t *shmTransport) Address(r transport.MemoryRegion, off int) (extension.Address, bool) {
	a := t.allocationOf(r)
	valid := a != nil && 0 <= off && off <= a.memory.Len()
	if !valid || a.Revoked() {
		return extension.Address{}, false
	}
	return extension.Address{Segment: uint64(a.segment.off), Offset: uint64(off)}, true
}

// Revoke implements [extension.SharedMemory].
func (t *shmTransport) Revoke(r transport.MemoryRegion, off, n int) error {
	if r == nil {
		return nil // the caller only asks whether Revoke is supported
	}
	a := t.allocationOf(r)
	inRange := a != nil && off >= 0 && n >= 0 && n <= len(a.segment.bytes)-off
	if !inRange {
		return t.OpError("revoke", -1, fmt.Errorf("%w: %d bytes at offset %d are not in a shared region of this transport",
			transport.ErrInvalid, n, off))
	}

	if err := a.revoke(off, n); err != nil {
		return t.OpError("revoke", -1, err)
	}
	return nil
}

// View implements [extension.SharedMemory]. It caches the mapping until peer frees the allocation.
func (t *shmTransport) View(peer int, a extension.Address, n int) (mem.Memory, error) {
	b, err := t.local.view(peer, a, n)
	if err != nil {
		return mem.Memory{}, t.OpError("view", peer, err)
	}
	return mem.Bytes(b), nil
}

// WatchMappings lets the caller pin the memory that View returns. View calls added with each allocation of a
// peer that it maps. View and Unmap call removed when that is no longer valid, and before they unmap it. Call
// WatchMappings between Map and the first View.
func (t *shmTransport) WatchMappings(added, removed func(mapping mem.Memory)) {
	for _, p := range t.local.peers {
		p.memory.added = added
		p.memory.removed = removed
	}
}

func (g *localGroup) view(rank int, a extension.Address, n int) ([]byte, error) {
	if p := g.peer(rank); p != nil {
		return p.memory.view(a, n, atomic.LoadUint64(&p.header.arenaEpoch))
	}
	if s := g.ownSegment(a.Segment); s != nil && rank == g.rank { // it is mapped already
		return s.subrange(a.Offset, n)
	}
	return nil, errNotLocal
}
