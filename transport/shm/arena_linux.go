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
	arenaSize = 1 << 60
	// hugePage is the size of a transparent huge page. The file offset must be aligned to it.
	hugePage = 2 << 20
	// labelSize is the size of a segment's label: its offset and length as little-endian uint64s.
	labelSize = 16
)

// arena is the file that holds all shared allocations of one process, either this one or a peer.
// Only the process that created it allocates from it. Offsets are never reused, so a late write to
// a freed segment cannot corrupt another one. An arena is safe for concurrent use.
type arena struct {
	file
	id   fileID
	size int64

	// Guarded by arenas.mu.
	refs        int           // held by transports, links and allocations
	subscribers []*uint64     // see subscribe
	allocations []*allocation // sorted by address

	mu   sync.Mutex
	next int64 // end of the last segment
}

type fileID struct{ dev, ino uint64 }

// arenas tracks the arenas that this process has open, so that each takes one descriptor no matter
// how many transports use it.
var arenas = struct {
	mu   sync.Mutex
	open map[fileID]*arena
	own  map[Config]*arena // the subset that this process created
}{open: map[fileID]*arena{}, own: map[Config]*arena{}}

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

func importArenaLocked(f file) (*arena, error) {
	st, err := f.stat()
	if err != nil {
		closeFD(f.fd)
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	id := fileID{uint64(st.Dev), st.Ino}
	a := arenas.open[id]
	if a == nil {
		a = &arena{file: f, id: id, size: st.Size}
		arenas.open[id] = a
	} else {
		closeFD(f.fd)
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

// subscribe makes notify increment a counter in shared memory.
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
	page, align := int64(pageSize), int64(pageSize)
	if n >= hugePage {
		align = hugePage
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	off := (a.next + page + align - 1) / align * align
	if int64(n) > a.size-off {
		return nil, fmt.Errorf("%w: cannot allocate %d bytes: the shared-memory file has %d bytes left: %w; raise ulimit -f",
			transport.ErrNotSupported, n, max(0, a.size-off), unix.EFBIG)
	}
	var s *segment
	err := a.reserve(off-page, n+pageSize)
	if err == nil {
		err = a.writeLabel(off, n)
	}
	if err == nil {
		s, err = a.mapSegment(off, n)
	}
	if err != nil {
		a.punchHole(off-page, n+pageSize)
		return nil, err
	}
	a.next = off + int64(n)
	return s, nil
}

// free unmaps a segment returned by alloc and releases its memory in all processes.
func (a *arena) free(s *segment) error {
	n := len(s.bytes)
	err := s.unmap()
	_ = a.writeLabel(s.off, 0) // in case the file system cannot punch holes
	a.punchHole(s.off-int64(pageSize), n+pageSize)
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

// firstAfter returns the index of the first allocation at a higher address than m.
func (a *arena) firstAfter(m mem.Memory) int {
	return sort.Search(len(a.allocations), func(i int) bool { return a.allocations[i].memory.Address() > m.Address() })
}

// findAllocation returns the allocation of this process that contains m and the offset of m in it,
// or nil.
func findAllocation(cfg Config, m mem.Memory) (*allocation, int) {
	arenas.mu.Lock()
	defer arenas.mu.Unlock()
	if a := arenas.own[cfg]; a != nil {
		if i := a.firstAfter(m) - 1; i >= 0 {
			if off, ok := mem.Contains(a.allocations[i].memory, m); ok {
				return a.allocations[i], off
			}
		}
	}
	return nil, 0
}

// view maps the segment that a peer allocated at off.
func (a *arena) view(off int64) (*segment, error) {
	if off >= int64(pageSize) && off%int64(pageSize) == 0 {
		if n := a.segmentLen(off); n > 0 && int64(n) <= a.size-off {
			return a.mapSegment(off, n)
		}
	}
	return nil, fmt.Errorf("%w: no shared segment at offset %#x", transport.ErrInvalid, uint64(off))
}

func (a *arena) mapSegment(off int64, n int) (*segment, error) {
	b, err := a.mmap(off, n)
	if err != nil {
		return nil, err
	}
	_ = unix.Madvise(b, unix.MADV_POPULATE_WRITE) // avoids page faults during collectives
	return &segment{off: off, bytes: b}, nil
}

func (a *arena) writeLabel(off int64, n int) error {
	var b [labelSize]byte
	binary.LittleEndian.PutUint64(b[0:], uint64(off))
	binary.LittleEndian.PutUint64(b[8:], uint64(n))
	_, err := unix.Pwrite(a.fd, b[:], off-int64(pageSize))
	return err
}

// segmentLen returns the length of the segment at off, or 0 if it was freed or never existed.
func (a *arena) segmentLen(off int64) int {
	var b [labelSize]byte
	n, err := unix.Pread(a.fd, b[:], off-int64(pageSize))
	if n != labelSize || err != nil || binary.LittleEndian.Uint64(b[0:]) != uint64(off) {
		return 0
	}
	return int(binary.LittleEndian.Uint64(b[8:]))
}

// segment is a mapping of one allocation. In the arena, the page before it holds a label, from
// which peers learn its length.
type segment struct {
	off   int64 // offset in the arena; used as Address.Segment
	bytes []byte
}

func (s *segment) unmap() error {
	err := unix.Munmap(s.bytes)
	s.bytes = nil
	return err
}
