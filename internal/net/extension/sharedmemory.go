package extension

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// SharedMemory is an optional interface of a [transport.Transport] whose ranks can access each other's
// memory, such as processes on one host or goroutines in one process. The ranks that share memory
// are called local ranks.
//
// Each local rank has a control segment, which only that rank writes and all local ranks read. The
// caller defines its layout. Flags in a control segment are 8-byte aligned uint64 values accessed
// with sync/atomic. A rank that loads the new value of a flag also observes all earlier writes of
// the storing rank, both to its control segment and to shared buffers.
//
// The methods are used in this order:
//
//	setup       Locality, Map
//	signaling   store a flag in ControlSegment, Notify  ->  the peers Await it
//	buffers     Alloc, Share, Address                   ->  the peers View the address
//	teardown    Transport.Close, Unmap
//
// As with Transport, one goroutine at a time may call the methods. The exceptions are Wake and
// Transport.Close, both of which interrupt Await, and Alloc, Share and ReadCMA, which any goroutine
// may call between Map and Unmap.
type SharedMemory interface {
	// Locality returns the part of a listener address that identifies its shared-memory domain.
	// Ranks can share memory only if their localities are equal.
	Locality(addr string) string

	// Map sets up shared memory among up to 64 local ranks. localRanks maps each of them, including
	// the caller, to its Listener.Addr, and controlSize is the size of a control segment in bytes.
	// All local ranks must pass the same values. Map returns when all of them have called it and
	// every control segment is mapped and zeroed.
	//
	// If any rank cannot share memory, for example because it lacks memory, descriptors or
	// permission, Map returns ErrNotSupported with the cause on all of them. Call Map at most once,
	// after Listen and before closing the listener.
	Map(ctx context.Context, localRanks map[int]string, controlSize int) error

	// ControlSegment returns the control segment of a local rank, or nil for any other rank. The
	// segment stays mapped until Unmap, even if its rank dies.
	ControlSegment(rank int) []byte

	// Notify wakes the local ranks that sleep in Await waiting for this rank. Call it after storing
	// a flag. It costs a few loads if no rank is asleep.
	Notify()

	// Await returns true once the flag at byte offset off, a multiple of 8, is at least value in
	// the control segment of the given local rank. It spins for a bounded time and then sleeps.
	//
	// Await returns false and a nil error after Wake. It may also do so spuriously, so call it in a
	// loop. The error is ctx.Err() or an *OpError that wraps ErrPeerLost (any local rank died),
	// ErrPeerClosed (rank closed its transport without setting the flag) or ErrClosed.
	Await(ctx context.Context, rank, off int, value uint64) (bool, error)

	// Wake is Transport.Wake. It also makes the current or next Await return.
	Wake()

	// OnPeerWake arranges for the next WakePeer that names this rank to call f on another goroutine.
	// It lets a rank wait for its local peers while it is blocked in a different transport: the rank
	// calls OnPeerWake, checks the peers' flags once more and then blocks. A nil f cancels the
	// request. f must not block. It may be called spuriously, even after it has been canceled.
	OnPeerWake(f func())

	// WakePeer triggers the OnPeerWake request of another local rank. Call it after storing a flag.
	// It costs a few loads if there is no request.
	WakePeer(rank int)

	// Alloc allocates n zeroed bytes that can be passed to Share. Call it between Map and Unmap.
	// The memory is reserved up front, so a shortage is an error here and never a fault later.
	Alloc(n int) (Allocation, error)

	// Share registers a with this transport so that the local ranks can address it. The region
	// can also be used in requests. Closing it leaves the contents of a intact. Call Share
	// between Map and Unmap.
	//
	// The allocation may come from any Transport of this process, open or closed, and may be
	// shared through several at once. Share returns ErrNotSupported if a is revoked or comes from
	// an incompatible kind of transport.
	Share(a Allocation) (transport.MemoryRegion, error)

	// Address returns the address that local ranks pass to View to access r starting at byte off.
	// ok is false if they cannot access r, for example because it did not come from Share or its
	// allocation has been revoked.
	Address(r transport.MemoryRegion, off int) (a Address, ok bool)

	// Revoke ends all peer access to bytes [off, off+n) of r, a region returned by Share. After a
	// failure it protects the buffer from a suspended peer that resumes later. It may be called
	// after Transport.Close.
	//
	// The range, extended to page boundaries, is replaced by a private copy with the same address
	// and contents, even while this process is using it. Later writes by peers are invisible to
	// this process, and their reads return undefined data. This applies to the peers of every
	// transport that shares the allocation, and to devices that have pinned the old pages.
	//
	// If there is not enough memory for the copy, Revoke fails and peers keep their access. A
	// transport whose ranks are all in one process always returns ErrNotSupported; pass a nil r to
	// test for that.
	Revoke(r transport.MemoryRegion, off, n int) error

	// View returns n bytes of peer's memory at a, mapping the memory on first use. The view is
	// valid as long as peer keeps the region open. View returns ErrInvalid if the address is
	// unknown or freed, or if the range is out of bounds.
	View(peer int, a Address, n int) (mem.Memory, error)

	// ReadCMA copies len(dst) bytes from the virtual address from in peer's process using
	// cross-memory attach (process_vm_readv(2)). It returns ErrNotSupported with the cause if CMA
	// is unavailable or not permitted.
	ReadCMA(dst []byte, peer int, from uintptr) error

	// Unmap unmaps the control segments and all views. Allocations stay valid. Only the goroutine
	// that owns the transport may call it, after Transport.Close.
	Unmap() error
}

// A MappingWatcher is a [SharedMemory] that maps a peer's memory at new addresses of this process, like that
// of package shm. Memory is pinned by address, so even if the owner has pinned the pages, a rank that needs
// them pinned must also pin its own mapping. WatchMappings tells it when to do that.
type MappingWatcher interface {
	// WatchMappings sets the functions to call after a peer's memory is mapped, and before it is unmapped.
	WatchMappings(added, removed func(mapping mem.Memory))
}

// Allocation is shareable memory returned by [SharedMemory.Alloc]. It belongs to the process and
// outlives every Transport. It is safe for concurrent use.
type Allocation interface {
	// Memory returns the allocated memory, which is valid until Close.
	Memory() mem.Memory

	// Revoked reports whether SharedMemory.Revoke has replaced any of the pages with private
	// copies. If Revoke has begun to replace pages, Revoked waits for it to finish, so that the
	// caller can safely pin the memory again. A revoked allocation remains usable as non-shared
	// memory, but other processes can never address it again.
	Revoked() bool

	// Close frees the memory. Close its regions first: an open region may keep the memory
	// allocated until it is closed too. A second Close returns ErrClosed.
	Close() error
}

// A ProcessNamer is a SharedMemory whose ranks are separate processes, or may be.
type ProcessNamer interface {
	// PID returns the process of a local peer for cross-memory attach, or 0 if it is not visible from this one.
	PID(peer int) int
}

// Address identifies a location in a rank's shared memory. The zero Address is invalid.
type Address = lane.Address
