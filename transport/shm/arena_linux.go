package shm

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// arenaSize is the size of an arena file in bytes, if the file system and RLIMIT_FSIZE allow it.
	// The file is sparse, and large enough that offsets need not be reused.
	arenaSize = 1 << 60
	// hugePage is the size of a transparent huge page. The file offset must be aligned to it.
	hugePage = 2 << 20
	// labelSize is the size of a segment's label: its offset and length as little-endian uint64s.
	labelSize = 16
)

// arena is the file that holds all shared allocations of one process, either this one or a peer. Only the
// process that created it allocates from it. Offsets are never reused, so a late write to a freed segment
// cannot corrupt another one. An arena is safe for concurrent use.
//
// Each process has an arena of its own. One file for the whole group would keep a dead rank's memory in use for
// as long as any rank still has a buffer in that file.
//
// A process gives the whole file to its local peers, and ranks name a buffer by its offset in the file. A peer
// can therefore map a buffer without asking the owner.
//
//	| label | segment | hole (freed) | label | segment | gap | label | huge segment | unused ...
//	 1 page ^                                                        ^              ^
//	        segment.off                            aligned to hugePage           next
//
// The offset of a segment is all that a peer needs to map it, because the label in the page before
// it gives the length. That page also keeps the offset from being 0, which is not a valid
// Address.Segment.
type arena struct {
	file
	id   fileID
	size int64

	// Guarded by arenas.mu.
	refs        int           // held by transports, pipes and allocations
	subscribers []*uint64     // see subscribe
	allocations []*allocation // sorted by address

	mu   sync.Mutex
	next int64 // end of the last segment
}

// fileID identifies a file, whichever descriptor refers to it.
type fileID struct{ dev, ino uint64 }

// arenas tracks the arenas that this process has open, so that each takes one descriptor no matter
// how many transports use it.
var arenas = struct {
	mu   sync.Mutex
	open map[fileID]*arena
	own  map[Config]*arena // the subset that this process created
}{
	open: map[fileID]*arena{},
	own:  map[Config]*arena{},
}

// processArena returns a new reference to this process's arena, creating the arena if necessary.
func processArena(cfg Config) (*arena, error) {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	if a := arenas.own[cfg]; a != nil {
		a.refs++
		return a, nil
	}

	f, err := createFile(cfg, min(arenaSize, maxFileSize()))
	if err != nil {
		return nil, err
	}
	a, err := importArenaLocked(f)
	if err != nil {
		return nil, err
	}
	arenas.own[cfg] = a
	return a, nil
}

// importArena returns a new reference to the arena in f. It takes ownership of the descriptor.
func importArena(f file) (*arena, error) {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	return importArenaLocked(f)
}

// importArenaLocked is importArena for a caller that holds arenas.mu.
func importArenaLocked(f file) (*arena, error) {
	st, err := f.stat()
	if err != nil {
		closeFD(f.fd)
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}

	id := fileID{dev: uint64(st.Dev), ino: st.Ino}
	a := arenas.open[id]
	if a == nil {
		a = &arena{file: f, id: id, size: st.Size}
		arenas.open[id] = a
	} else {
		closeFD(f.fd) // a already has a descriptor
	}
	a.refs++
	return a, nil
}

// retain adds a reference and returns a.
func (a *arena) retain() *arena {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	a.refs++
	return a
}

// release drops a reference and closes the file with the last one. It does nothing if a is nil.
func (a *arena) release() {
	if a == nil {
		return
	}

	arenas.mu.Lock()
	a.refs--
	last := a.refs == 0
	if last {
		delete(arenas.open, a.id)
		if arenas.own[a.cfg] == a {
			delete(arenas.own, a.cfg)
		}
	}
	arenas.mu.Unlock()

	if last {
		closeFD(a.fd) // outside the lock, because this may free all the memory of a dead peer
	}
}

// subscribe makes notify increment counter, which is the epoch in a header or in an endpoint. Peers watch
// that counter to learn that a segment has been freed or revoked.
func (a *arena) subscribe(counter *uint64) {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	a.subscribers = append(a.subscribers, counter)
}

// unsubscribe undoes subscribe. It must be called before counter is unmapped.
func (a *arena) unsubscribe(counter *uint64) {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	a.subscribers = slices.DeleteFunc(a.subscribers, func(s *uint64) bool { return s == counter })
}

// alloc reserves and maps a zeroed segment of at least n bytes.
func (a *arena) alloc(n int) (*segment, error) {
	n = roundToPages(n)
	align := int64(pageSize)
	if n >= hugePage {
		align = hugePage
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	afterLabel := a.next + int64(pageSize)
	off := (afterLabel + align - 1) / align * align
	if int64(n) > a.size-off {
		return nil, fmt.Errorf("%w: cannot allocate %d bytes: the shared-memory file has %d bytes left: %w; raise ulimit -f",
			transport.ErrNotSupported, n, max(0, a.size-off), unix.EFBIG)
	}

	s, err := a.createSegment(off, n)
	if err != nil {
		a.punchHole(labelOffset(off), n+pageSize) // release whatever was reserved
		return nil, err
	}
	a.next = off + int64(n)
	return s, nil
}

// createSegment reserves, labels and maps n bytes at off.
func (a *arena) createSegment(off int64, n int) (*segment, error) {
	if err := a.reserve(labelOffset(off), n+pageSize); err != nil {
		return nil, err
	}
	if err := a.writeLabel(off, n); err != nil {
		return nil, err
	}
	return a.mapSegment(off, n)
}

// free unmaps a segment returned by alloc and releases its memory in all processes.
func (a *arena) free(s *segment) error {
	n := len(s.bytes)
	err := s.unmap()

	// Erase the label before notifying, because peers then read the labels to find what was freed.
	_ = a.writeLabel(s.off, 0) // in case the file system cannot punch holes
	a.punchHole(labelOffset(s.off), n+pageSize)
	a.notify()
	return err
}

// notify tells peers that a segment has been freed or is being revoked.
func (a *arena) notify() {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	for _, counter := range a.subscribers {
		atomic.AddUint64(counter, 1)
	}
}

// track makes alloc visible to findAllocation.
func (a *arena) track(alloc *allocation) {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	a.allocations = slices.Insert(a.allocations, a.firstAfter(alloc.memory), alloc)
}

// untrack undoes track. It must be called before alloc is unmapped.
func (a *arena) untrack(alloc *allocation) {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	a.allocations = slices.DeleteFunc(a.allocations, func(other *allocation) bool { return other == alloc })
}

// firstAfter returns the index of the first allocation at a higher address than m. The caller holds
// arenas.mu.
func (a *arena) firstAfter(m mem.Memory) int {
	return sort.Search(len(a.allocations), func(i int) bool {
		return a.allocations[i].memory.Address() > m.Address()
	})
}

// findAllocation returns the allocation of this process that contains m and the offset of m in it,
// or nil.
func findAllocation(cfg Config, m mem.Memory) (*allocation, int) {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	a := arenas.own[cfg]
	if a == nil {
		return nil, 0
	}

	// Allocations do not overlap, so only the last one that starts at or before m can contain it.
	i := a.firstAfter(m) - 1
	if i < 0 {
		return nil, 0
	}
	off, ok := mem.Contains(a.allocations[i].memory, m)
	if !ok {
		return nil, 0
	}
	return a.allocations[i], off
}

// view maps the segment that a peer allocated at off. The offset and the label both come from the
// peer, so it checks that the segment lies within the file.
func (a *arena) view(off int64) (*segment, error) {
	plausible := off >= int64(pageSize) && off%int64(pageSize) == 0
	if plausible {
		n := a.segmentLen(off)
		if n > 0 && int64(n) <= a.size-off {
			return a.mapSegment(off, n)
		}
	}
	return nil, fmt.Errorf("%w: no shared segment at offset %#x", transport.ErrInvalid, uint64(off))
}

// mapSegment maps n bytes at off.
func (a *arena) mapSegment(off int64, n int) (*segment, error) {
	b, err := a.mmap(off, n)
	if err != nil {
		return nil, err
	}
	_ = populate(b) // avoids page faults during collectives
	return &segment{off: off, bytes: b}, nil
}

// labelOffset returns the offset of the label of the segment at off.
func labelOffset(off int64) int64 { return off - int64(pageSize) }

// writeLabel records that the segment at off has n bytes, or is freed if n is 0.
func (a *arena) writeLabel(off int64, n int) error {
	var b [labelSize]byte
	binary.LittleEndian.PutUint64(b[0:], uint64(off))
	binary.LittleEndian.PutUint64(b[8:], uint64(n))
	_, err := unix.Pwrite(a.fd, b[:], labelOffset(off))
	return err
}

// segmentLen returns the length of the segment at off, or 0 if it was freed or never existed.
func (a *arena) segmentLen(off int64) int {
	var b [labelSize]byte
	n, err := unix.Pread(a.fd, b[:], labelOffset(off))
	if n != labelSize || err != nil {
		return 0
	}

	// A label repeats its segment's offset, which tells it from a hole or from application data.
	if binary.LittleEndian.Uint64(b[0:]) != uint64(off) {
		return 0
	}
	return int(binary.LittleEndian.Uint64(b[8:]))
}

// segment is a mapping of one allocation, in the process that owns it or in a peer.
type segment struct {
	off   int64 // offset in the arena; used as Address.Segment
	bytes []byte
}

func (s *segment) unmap() error {
	err := unix.Munmap(s.bytes)
	s.bytes = nil
	return err
}
