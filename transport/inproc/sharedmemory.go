package inproc

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// All ranks of a Network are in one address space, so each can read and write
// what any other has registered, and a board is ordinary memory.

var _ transport.SharedMemory = (*Transport)(nil)

// sharedState is what the ranks of a job share besides its wires.
type sharedState struct {
	mu       sync.Mutex
	controls map[int][]byte
	members  map[int]*Transport
	regions  map[transport.Address]*region // by rank and segment, see place
	changed  chan struct{}                 // closed when a board is put up
}

func newSharedState() sharedState {
	return sharedState{controls: map[int][]byte{}, members: map[int]*Transport{}, regions: map[transport.Address]*region{}, changed: make(chan struct{})}
}

// localGroup is a rank's part in its team. Its Transport's owner owns it, but for the
// atomics.
type localGroup struct {
	peers    []*Transport // without this rank; nil before Assemble
	controls map[int][]byte
	asleep   atomic.Bool
	wake     chan struct{} // holds a token when a sleeper should look again
	closeErr atomic.Pointer[error]
}

// Locality is the Network's name: all its ranks can form a team.
func (t *Transport) Locality(addr string) string {
	network, _, _ := strings.Cut(addr, "/")
	return network
}

// Map puts up this rank's board and waits for the other ranks'.
func (t *Transport) Map(ctx context.Context, localRanks map[int]string, controlSize int) error {
	c := &t.job.sharedState
	c.mu.Lock()
	c.controls[t.id.Rank], c.members[t.id.Rank] = alignedBytes(controlSize), t
	close(c.changed)
	c.changed = make(chan struct{})
	c.mu.Unlock()
	for {
		changed, missing := t.tryMap(localRanks)
		if missing < 0 {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return opError("assemble", missing, ctx.Err())
		}
	}
	for _, o := range t.localGroup.peers {
		if !sameJob(t.id, o.id) {
			return opError("assemble", o.id.Rank, fmt.Errorf("%w: it holds another token or is of another job", transport.ErrProtocol))
		}
	}
	return nil
}

// tryMap takes this rank's seat if all boards are up, else it names a missing rank
// and what to wait for.
func (t *Transport) tryMap(localRanks map[int]string) (changed chan struct{}, missing int) {
	c := &t.job.sharedState
	c.mu.Lock()
	defer c.mu.Unlock()
	controls := map[int][]byte{}
	var others []*Transport
	for rank := range localRanks {
		if c.controls[rank] == nil {
			return c.changed, rank
		}
		controls[rank] = c.controls[rank]
		if rank != t.id.Rank {
			others = append(others, c.members[rank])
		}
	}
	t.localGroup.controls, t.localGroup.peers = controls, others
	return nil, -1
}

// alignedBytes returns n zero bytes whose words are aligned.
func alignedBytes(n int) []byte { return mem.Of(make([]uint64, (n+7)/8)).Bytes()[:n:n] }

// ControlSegment is a member's board.
func (t *Transport) ControlSegment(rank int) []byte { return t.localGroup.controls[rank] }

// Notify wakes the members that sleep.
func (t *Transport) Notify() {
	for _, o := range t.localGroup.peers {
		if o.localGroup.asleep.Load() {
			o.localGroup.signal()
		}
	}
}

func (s *localGroup) signal() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Await looks, then sleeps until somebody notifies.
func (t *Transport) Await(ctx context.Context, ranks []int, off int, value uint64) (bool, error) {
	arrived := func(rank int) bool {
		return atomic.LoadUint64(&mem.SliceOf[uint64](t.localGroup.controls[rank][off:])[0]) >= value
	}
	satisfied := func() bool {
		for len(ranks) > 0 && arrived(ranks[0]) {
			ranks = ranks[1:]
		}
		return len(ranks) == 0
	}
	if satisfied() {
		return true, nil
	}
	missing := len(ranks) // whoever waits says for whom, and wants to know when that changes
	for range spinPolls {
		if satisfied() {
			return true, nil
		}
		runtime.Gosched()
	}
	t.localGroup.asleep.Store(true)
	defer t.localGroup.asleep.Store(false)
	for {
		switch {
		case satisfied():
			return true, nil
		case t.woken.Swap(false) || len(ranks) < missing:
			return false, nil
		case ctx.Err() != nil:
			return false, ctx.Err()
		case t.isClosed():
			return false, opError("await", ranks[0], transport.ErrClosed)
		}
		if err := t.peerError(ranks, arrived); err != nil && !satisfied() {
			return false, err
		}
		select {
		case <-t.localGroup.wake:
		case <-ctx.Done():
		}
	}
}

// peerError is why waiting for ranks is in vain: a member died, or one of them closed before it arrived.
func (t *Transport) peerError(ranks []int, arrived func(rank int) bool) error {
	for _, o := range t.localGroup.peers {
		cause := o.localGroup.closeErr.Load()
		if cause != nil && (*cause == transport.ErrPeerLost || slices.Contains(ranks, o.id.Rank) && !arrived(o.id.Rank)) {
			return opError("await", o.id.Rank, *cause)
		}
	}
	return nil
}

// notifyClosed tells the other members how this rank ended.
func (t *Transport) notifyClosed(remote error) {
	c := &t.job.sharedState
	t.localGroup.closeErr.CompareAndSwap(nil, &remote)
	c.mu.Lock()
	others := c.members
	if c.members[t.id.Rank] == t {
		delete(c.members, t.id.Rank)
		delete(c.controls, t.id.Rank)
	}
	for _, o := range others {
		o.localGroup.signal()
	}
	c.mu.Unlock()
	t.localGroup.signal()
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
	if a.memory.Swap(nil) == nil {
		return opError("free", -1, transport.ErrClosed)
	}
	return nil
}

// Alloc allocates n zeroed bytes on the Go heap.
func (t *Transport) Alloc(n int) (transport.Allocation, error) {
	if n < 0 {
		return nil, invalid("alloc", -1, "%d bytes", n)
	}
	probe, err := mem.Alloc(n) // where there is too little, the heap ends the process
	if err != nil {
		return nil, opError("alloc", -1, err)
	}
	if err := probe.Close(); err != nil {
		return nil, opError("alloc", -1, err)
	}
	a, m := &allocation{}, mem.Bytes(alignedBytes(n))
	a.memory.Store(&m)
	return a, nil
}

// Share registers a, which may come from any kind of transport but must not be revoked.
func (t *Transport) Share(a transport.Allocation) (transport.MemoryRegion, error) {
	if a.Revoked() {
		return nil, opError("share", -1, fmt.Errorf("%w: the allocation is revoked", transport.ErrNotSupported))
	}
	return t.Register(a.Memory())
}

// regionKey is where commons keeps rank's segment.
func regionKey(rank int, segment uint64) transport.Address {
	return transport.Address{Segment: segment, Offset: uint64(rank)}
}

// Address names bytes of any region of this rank.
func (t *Transport) Address(r transport.MemoryRegion, off int) (transport.Address, bool) {
	have, ok := r.(*region)
	if !ok || have.t != t || off < 0 || off > have.m.Len() {
		return transport.Address{}, false
	}
	return transport.Address{Segment: have.segment, Offset: uint64(off)}, true
}

// Revoke is for ranks that can be frozen alone.
func (t *Transport) Revoke(r transport.MemoryRegion, off, n int) error {
	return opError("detach", -1, fmt.Errorf("%w: ranks of one process have all memory in common", transport.ErrNotSupported))
}

// View returns bytes that peer has registered.
func (t *Transport) View(peer int, a transport.Address, n int) (mem.Memory, error) {
	c := &t.job.sharedState
	c.mu.Lock()
	r := c.regions[regionKey(peer, a.Segment)]
	c.mu.Unlock()
	if r == nil || n < 0 || a.Offset > uint64(r.m.Len()) || n > r.m.Len()-int(a.Offset) {
		return mem.Memory{}, invalid("view", peer, "%d bytes at %d of segment %d", n, a.Offset, a.Segment)
	}
	return r.m.Slice(int(a.Offset), n), nil
}

// ReadCMA is for memory that cannot be addressed, of which there is none here.
func (t *Transport) ReadCMA(dst []byte, peer int, from uintptr) error {
	return opError("fetch", peer, fmt.Errorf("%w: ranks of one process address each other's memory", transport.ErrNotSupported))
}

// add makes r addressable, and withdraw ends it.
func (c *sharedState) add(r *region) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.regions[regionKey(r.t.id.Rank, r.segment)] = r
}

func (c *sharedState) remove(r *region) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.regions, regionKey(r.t.id.Rank, r.segment))
}

// Unmap forgets the boards; the collector frees them.
func (t *Transport) Unmap() error {
	t.localGroup.controls = nil
	return nil
}
