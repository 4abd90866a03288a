package inproc

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// All ranks of a Network share one address space, so every registered region is addressable and
// control segments are ordinary heap memory.

var _ extension.SharedMemory = (*inprocTransport)(nil)

// sharedState holds the control segments and regions of all ranks in a job.
type sharedState struct {
	mu         sync.Mutex
	controls   map[int][]byte           // by rank, from its Map until it closes
	transports map[int]*inprocTransport // likewise
	regions    map[regionKey]*region
	changed    chan struct{} // closed and replaced when a rank calls Map
}

// regionKey identifies a region within a job.
type regionKey struct {
	rank    int
	segment uint64
}

func newSharedState() sharedState {
	return sharedState{
		controls:   map[int][]byte{},
		transports: map[int]*inprocTransport{},
		regions:    map[regionKey]*region{},
		changed:    make(chan struct{}),
	}
}

// publishControl creates t's control segment and wakes the ranks that wait in Map.
func (s *sharedState) publishControl(t *inprocTransport, size int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.controls[t.id.Rank] = alignedBytes(size)
	s.transports[t.id.Rank] = t
	close(s.changed)
	s.changed = make(chan struct{})
}

// withdrawControl undoes publishControl and wakes the remaining ranks. Those that have completed Map
// keep their reference to the segment.
func (s *sharedState) withdrawControl(t *inprocTransport) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.transports[t.id.Rank] == t {
		delete(s.transports, t.id.Rank)
		delete(s.controls, t.id.Rank)
	}
	for _, other := range s.transports {
		other.localGroup.signal()
	}
}

// add makes r available to View.
func (s *sharedState) add(r *region) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.regions[regionKey{rank: r.t.id.Rank, segment: r.segment}] = r
}

// remove undoes add.
func (s *sharedState) remove(r *region) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.regions, regionKey{rank: r.t.id.Rank, segment: r.segment})
}

// lookup returns the region with the given key, or nil.
func (s *sharedState) lookup(key regionKey) *region {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.regions[key]
}

// localGroup is one rank's shared-memory state. Only the transport's owner uses peers and controls.
type localGroup struct {
	peers    []*inprocTransport    // excludes this rank; nil before Map
	controls map[int][]byte        // by rank; includes this rank
	asleep   atomic.Bool           // Await has stopped spinning, so Notify must signal
	wake     chan struct{}         // capacity 1; wakes Await
	closeErr atomic.Pointer[error] // what peers report once this rank is closed or killed
	onWake   atomic.Value          // func(); see OnPeerWake
}

// signal wakes a sleeping Await, or ends its next sleep.
func (g *localGroup) signal() {
	select {
	case g.wake <- struct{}{}:
	default: // a signal is already pending
	}
}

// peerError returns an error if any peer has died, or if the awaited rank has closed.
func (g *localGroup) peerError(awaited int) error {
	for _, peer := range g.peers {
		cause := peer.localGroup.closeErr.Load()
		if cause != nil && (*cause == transport.ErrPeerLost || peer.id.Rank == awaited) {
			return opError("await", peer.id.Rank, *cause)
		}
	}
	return nil
}

// Locality returns the Network's name, since all its ranks can share memory.
func (t *inprocTransport) Locality(addr string) string {
	network, _, _ := strings.Cut(addr, "/")
	return network
}

// Map publishes this rank's control segment and waits for those of the other local ranks.
func (t *inprocTransport) Map(ctx context.Context, localRanks map[int]string, controlSize int) error {
	t.job.sharedState.publishControl(t, controlSize)

	for {
		changed, missing := t.tryMap(localRanks)
		if missing == noPeer {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return opError("map", missing, ctx.Err())
		}
	}

	for _, peer := range t.localGroup.peers {
		if !sameJob(t.id, peer.id) {
			return opError("map", peer.id.Rank, fmt.Errorf("%w: the peer has a different token or world size", transport.ErrProtocol))
		}
	}
	return nil
}

// tryMap fills in t.localGroup and returns missing == noPeer if all control segments are published.
// Otherwise it returns a missing rank and a channel that is closed when the next one is published.
func (t *inprocTransport) tryMap(localRanks map[int]string) (changed chan struct{}, missing int) {
	s := &t.job.sharedState
	s.mu.Lock()
	defer s.mu.Unlock()

	controls := map[int][]byte{}
	var peers []*inprocTransport
	for rank := range localRanks {
		if s.controls[rank] == nil {
			return s.changed, rank
		}
		controls[rank] = s.controls[rank]
		if rank != t.id.Rank {
			peers = append(peers, s.transports[rank])
		}
	}

	t.localGroup.controls = controls
	t.localGroup.peers = peers
	return nil, noPeer
}

// ControlSegment implements [extension.SharedMemory].
func (t *inprocTransport) ControlSegment(rank int) []byte { return t.localGroup.controls[rank] }

// Notify wakes all sleeping local ranks.
func (t *inprocTransport) Notify() {
	for _, peer := range t.localGroup.peers {
		if peer.localGroup.asleep.Load() {
			peer.localGroup.signal()
		}
	}
}

// OnPeerWake implements [extension.SharedMemory]. WakePeer does not clear the request, which is
// allowed because f may be called spuriously.
func (t *inprocTransport) OnPeerWake(f func()) { t.localGroup.onWake.Store(f) }

// WakePeer implements [extension.SharedMemory]. It runs the peer's function on the caller's goroutine.
func (t *inprocTransport) WakePeer(rank int) {
	for _, peer := range t.localGroup.peers {
		if peer.id.Rank != rank {
			continue
		}
		onWake, _ := peer.localGroup.onWake.Load().(func())
		if onWake != nil {
			onWake()
		}
	}
}

// Await implements [extension.SharedMemory].
func (t *inprocTransport) Await(ctx context.Context, rank, off int, value uint64) (bool, error) {
	g := &t.localGroup
	flag := &mem.SliceOf[uint64](g.controls[rank][off:])[0]
	for range spinPolls {
		if atomic.LoadUint64(flag) >= value {
			return true, nil
		}
		spinwait.Gosched()
	}

	// A peer stores its flag and then loads asleep in Notify; this rank stores asleep and then loads
	// the flag. At least one of them sees the other's store, so no wakeup is lost.
	g.asleep.Store(true)
	defer g.asleep.Store(false)
	for {
		// Load the flag last, because a peer may set it and close at once.
		peerErr := g.peerError(rank)
		if atomic.LoadUint64(flag) >= value {
			return true, nil
		}

		woken := t.woken.Swap(false)
		switch {
		case woken:
			return false, nil
		case ctx.Err() != nil:
			return false, ctx.Err()
		case t.isClosed():
			return false, opError("await", rank, transport.ErrClosed)
		case peerErr != nil:
			return false, peerErr
		}

		select {
		case <-g.wake:
		case <-ctx.Done():
		}
	}
}

// notifyClosed records the error that peers get for this rank, and wakes every Await of the job.
func (t *inprocTransport) notifyClosed(remoteErr error) {
	t.localGroup.closeErr.CompareAndSwap(nil, &remoteErr) // a Close after Kill keeps ErrPeerLost
	t.job.sharedState.withdrawControl(t)
	t.localGroup.signal()
}

// Alloc allocates n zeroed bytes on the Go heap.
func (t *inprocTransport) Alloc(n int) (extension.Allocation, error) {
	if n < 0 {
		return nil, invalid("alloc", noPeer, "negative size %d", n)
	}

	// A failed heap allocation is fatal, so first check that the system grants this much memory.
	probe, err := mem.Alloc(n)
	if err != nil {
		return nil, opError("alloc", noPeer, err)
	}
	if err := probe.Close(); err != nil {
		return nil, opError("alloc", noPeer, err)
	}

	memory := mem.Bytes(alignedBytes(n))
	a := &allocation{}
	a.memory.Store(&memory)
	return a, nil
}

// Share registers a, which may come from any kind of transport but must not be revoked.
func (t *inprocTransport) Share(a extension.Allocation) (transport.MemoryRegion, error) {
	if a.Revoked() {
		return nil, opError("share", noPeer, fmt.Errorf("%w: the allocation is revoked", transport.ErrNotSupported))
	}
	return t.Register(a.Memory())
}

// Address implements [extension.SharedMemory]. It also accepts regions from Register.
func (t *inprocTransport) Address(r transport.MemoryRegion, off int) (extension.Address, bool) {
	reg, ok := r.(*region)
	if !ok || reg.t != t {
		return extension.Address{}, false
	}
	if off < 0 || off > reg.m.Len() {
		return extension.Address{}, false
	}
	return extension.Address{Segment: reg.segment, Offset: uint64(off)}, true
}

// Revoke returns ErrNotSupported. Revocation protects against a peer process that is stopped and writes later,
// and a goroutine cannot be stopped separately from its process.
func (t *inprocTransport) Revoke(r transport.MemoryRegion, off, n int) error {
	return opError("revoke", noPeer, fmt.Errorf("%w: all ranks share one address space", transport.ErrNotSupported))
}

// View returns a range of a region that peer has registered.
func (t *inprocTransport) View(peer int, a extension.Address, n int) (mem.Memory, error) {
	r := t.job.sharedState.lookup(regionKey{rank: peer, segment: a.Segment})
	if r == nil || !inBounds(a.Offset, n, r.m.Len()) {
		return mem.Memory{}, invalid("view", peer, "%d bytes at offset %d of segment %d are not registered", n, a.Offset, a.Segment)
	}
	return r.m.Slice(int(a.Offset), n), nil
}

// ReadCMA returns ErrNotSupported, because View can access all registered memory.
func (t *inprocTransport) ReadCMA(dst []byte, peer int, from uintptr) error {
	return opError("CMA read", peer, fmt.Errorf("%w: all ranks share one address space; use View", transport.ErrNotSupported))
}

// Unmap drops the references to the control segments.
func (t *inprocTransport) Unmap() error {
	t.localGroup.controls = nil
	return nil
}

// allocation is memory on the Go heap, which all ranks of a process can access.
type allocation struct {
	memory atomic.Pointer[mem.Memory] // nil after Close
}

func (a *allocation) Memory() mem.Memory {
	if m := a.memory.Load(); m != nil {
		return *m
	}
	return mem.Memory{}
}

func (a *allocation) Revoked() bool { return false }

func (a *allocation) Close() error {
	previous := a.memory.Swap(nil)
	if previous == nil {
		return opError("free", noPeer, transport.ErrClosed)
	}
	return nil
}

// alignedBytes returns n zeroed bytes with 8-byte alignment.
func alignedBytes(n int) []byte {
	words := make([]uint64, (n+7)/8)
	return mem.Of(words).Bytes()[:n:n]
}

// inBounds reports whether n bytes at off fit into size bytes. It avoids off+n, which can overflow.
func inBounds(off uint64, n, size int) bool {
	return n >= 0 && off <= uint64(size) && n <= size-int(off)
}
