package allreduce

import (
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Request describes a collective on untyped memory. For n elements a rank and P ranks:
//
//	AllReduce      Src n, Dst n          Dst == Src is in place
//	Reduce         Src n, Dst n on Root  the same
//	Broadcast      Src n on Root, Dst n  the same
//	Scan           Src n, Dst n          the same
//	ReduceScatter  Src P·n, Dst n        Dst == Src's block of this rank is in place
//	AllGather      Src n, Dst P·n        Src == Dst's block of this rank is in place
//	Gather         Src n, Dst P·n on Root  the same
//	Scatter        Src P·n on Root, Dst n  Dst == Src's block of Root is in place
//	AllToAll       Src P·n, Dst P·n      never in place
//
// Any other overlap is an error. A buffer that takes no part, such as Dst of a Reduce where this rank is not Root, is ignored. Both must
// stay untouched until the collective ends, and Src of an operation that is not in place is never written.
type Request struct {
	Collective schedule.Collective
	Type       reduce.Type
	Op         reduce.Op // ignored by collectives that add nothing
	Dst, Src   mem.Memory
	Root       int // ignored where all ranks are alike
	// Counts are the lengths in elements of all ranks' blocks, where these differ; the same on all ranks. Of an AllToAll, they are those
	// of Src, by destination, and Inbound those of Dst, by source: what rank i sends to rank j is as long as j has it in its Inbound.
	// Nil: all blocks are as long.
	Counts, RecvCounts []int
	// WaitEvent is an event behind the work that writes Src and Dst, where they are on a device: a
	// cuda.Event, for one. The collective begins when it has come to pass. Nil: at once.
	WaitEvent reduce.Event
	// DoneEvent is an event that the collective records: it comes to pass when Dst is complete, where
	// that is on a device. The collective may return before, when only the device has something
	// left to do; until the event has come to pass, use neither Src nor Dst. If the device fails
	// meanwhile, the next collective on its memory returns the error. Nil: none; Dst is
	// complete at the return. For empty buffers nothing is recorded.
	DoneEvent reduce.Event

	caller    string      // the call that this collective implements, such as "Split"; part of the fingerprint
	transfers []Transfer  // in place of all else
	repeated  *Persistent // the same, prepared
}

// isOneBuffer says that r's source and result are the same memory.
func (r *Request) isOneBuffer() bool {
	return r.Src.Address() == r.Dst.Address() && r.Src.Len() == r.Dst.Len()
}

// uses says that r reads or writes some of m.
func (r *Request) uses(m mem.Memory) bool {
	return mem.Overlap(m, r.Dst) || mem.Overlap(m, r.Src) || slices.ContainsFunc(r.transfers, func(t Transfer) bool { return mem.Overlap(m, t.Data) })
}

// name is what people call it.
func (r *Request) name() string {
	if r.transfers != nil {
		return "an exchange"
	}
	return r.Collective.String()
}

// barrierCollective marks, in a fingerprint, the one-byte AllReduce that is a
// barrier.
const barrierCollective = 255

// layoutOf checks r and says where its chunks lie; how many there are is the plan's.
func (g *Group) layoutOf(r *Request) (l schedule.Layout, err error) {
	l = schedule.Layout{Collective: r.Collective, Ranks: g.cfg.WorldSize, Rank: g.cfg.Rank, Root: r.Root, Chunks: 1, Elem: r.Type.Size()}
	switch {
	case l.Elem == 0:
		return l, fmt.Errorf("%w: element type %v", ErrInvalid, r.Type)
	case !r.Collective.Valid():
		return l, fmt.Errorf("%w: collective %v", ErrInvalid, r.Collective)
	case !r.Collective.Rooted():
		l.Root = 0
	case r.Root < 0 || r.Root >= g.cfg.WorldSize:
		return l, fmt.Errorf("%w: %v with rank %d of %d as its root", ErrInvalid, r.Collective, r.Root, g.cfg.WorldSize)
	}
	if err := g.setLengths(&l, r); err != nil {
		return l, err
	}
	for _, b := range []struct {
		name       string
		takes      bool
		have, want int
	}{{"source", l.HasSource(g.cfg.Rank), r.Src.Len(), l.SourceLen(g.cfg.Rank)}, {"result", l.HasResult(g.cfg.Rank), r.Dst.Len(), l.ResultLen(g.cfg.Rank)}} {
		if b.takes && b.have != b.want {
			return l, fmt.Errorf("%w: %v from %d bytes to %d: with %d ranks the %s must have %d", ErrInvalid, r.Collective, r.Src.Len(), r.Dst.Len(), g.cfg.WorldSize, b.name, b.want)
		}
	}
	return l, g.checkOverlap(&l, r)
}

// setLengths finds the length of a block, or of the array, by the shorter of the buffers that the rank has, unless r says it.
func (g *Group) setLengths(l *schedule.Layout, r *Request) error {
	if r.Counts != nil {
		return g.setBlocks(l, r)
	}
	bytes := r.Src.Len()
	if !l.HasSource(g.cfg.Rank) || l.HasResult(g.cfg.Rank) && r.Dst.Len() < bytes {
		bytes = r.Dst.Len()
	}
	if l.Collective.HasPairBlocks() {
		if bytes = r.Src.Len(); bytes%g.cfg.WorldSize != 0 {
			return fmt.Errorf("%w: %v of %d bytes, which are no equal blocks for %d ranks", ErrInvalid, r.Collective, bytes, g.cfg.WorldSize)
		}
		bytes /= g.cfg.WorldSize
	}
	if bytes%l.Elem != 0 {
		return fmt.Errorf("%w: %d bytes are no whole number of %v elements", ErrInvalid, bytes, r.Type)
	}
	l.Count = bytes / l.Elem
	return nil
}

func (g *Group) setBlocks(l *schedule.Layout, r *Request) error {
	lists := [][]int{r.Counts}
	if l.Collective.HasPairBlocks() {
		lists = append(lists, r.RecvCounts)
	}
	for _, counts := range lists {
		if !l.Collective.HasBlocks() || len(counts) != g.cfg.WorldSize || slices.Min(counts) < 0 {
			return fmt.Errorf("%w: %v with blocks of %v elements for %d ranks", ErrInvalid, r.Collective, counts, g.cfg.WorldSize)
		}
		room := math.MaxInt / l.Elem
		for _, n := range counts {
			if room -= n; room < 0 {
				return fmt.Errorf("%w: %v with blocks of %v elements, which are more than there can be", ErrInvalid, r.Collective, counts)
			}
		}
	}
	l.BlockEnds = schedule.BlockEnds(r.Counts, l.Elem)
	if l.Collective.HasPairBlocks() {
		if l.RecvBlockEnds = schedule.BlockEnds(r.RecvCounts, l.Elem); r.Counts[g.cfg.Rank] != r.RecvCounts[g.cfg.Rank] {
			return fmt.Errorf("%w: rank %d sends itself %d elements and gets %d", ErrInvalid, g.cfg.Rank, r.Counts[g.cfg.Rank], r.RecvCounts[g.cfg.Rank])
		}
	}
	return nil
}

// checkOverlap refuses buffers that overlap, except in the one way that is in place: each chunk is where it was.
func (g *Group) checkOverlap(l *schedule.Layout, r *Request) error {
	me := g.cfg.Rank
	if !l.HasSource(me) || !l.HasResult(me) || !mem.Overlap(r.Src, r.Dst) {
		return nil
	}
	from, to := 0, 0
	if l.Collective.HasBlocks() && !l.Collective.HasPairBlocks() {
		from, _ = l.Source(me, me)
		to, _ = l.Result(me, me)
	}
	if !l.Collective.HasPairBlocks() && r.Src.Address()+uintptr(from) == r.Dst.Address()+uintptr(to) {
		return nil
	}
	return fmt.Errorf("%w: source and result of %v overlap, but not in the one way that is in place", ErrInvalid, l.Collective)
}

// Registration is memory that was registered once and is used by every
// collective on buffers inside it.
type Registration struct {
	g     *Group
	known *known // nil once closed
}

// known is memory that was registered, for so many Registrations.
type known struct {
	region transport.MemoryRegion
	uses   int
}

// Register prepares m for collectives: buffers that lie inside it cost no set-up
// and no allocation. m must stay valid until the Registration is closed. Registering
// the same range again costs nothing; it stays registered until the last Registration of it
// is closed. Memory of Alloc is registered already. Register waits for a running collective.
//
// A device's memory is then used where it is, if the transport reaches it there; otherwise
// registering it changes nothing.
//
// Over RDMA a rank's registered memory cannot be moved or swapped, and the system limits
// how much of it there may be. The error then says how much that is, and how to raise it.
// Collectives work all the same on memory that is not registered.
func (g *Group) Register(m mem.Memory) (*Registration, error) {
	if err := g.lock(); err != nil {
		return nil, err
	}
	defer g.mu.Unlock()
	if err := g.err(); err != nil {
		return nil, err
	}
	for _, k := range g.registered {
		if have := k.region.Memory(); have.Address() == m.Address() && have.Len() == m.Len() {
			k.uses++
			return &Registration{g, k}, nil
		}
	}
	region, err := g.register(m)
	if err != nil {
		return nil, err
	}
	k := &known{region, 1}
	g.registered = append(g.registered, k)
	return &Registration{g, k}, nil
}

func (g *Group) register(m mem.Memory) (region transport.MemoryRegion, err error) {
	switch {
	case m.Kind() != mem.OnDevice:
		return g.tr.Register(m)
	case g.cfg.GPUPath == GPUDirectRDMA && g.tr.Caps().Supports(mem.OnDevice):
		if region, err = g.tr.Register(m); err == nil {
			return region, nil
		}
		g.cfg.Logger.Info("a device's buffer cannot be registered; collectives take longer on it", "because", err)
	}
	return &staging.Unregistered{M: m}, nil
}

// RegisterSlice is Register for a slice of elements.
func RegisterSlice[T reduce.Number](g *Group, x []T) (*Registration, error) {
	return g.Register(mem.Of(x))
}

// Close ends the registration. The memory stays the caller's. It waits for a
// running collective.
func (r *Registration) Close() error {
	if err := r.g.lock(); err != nil {
		return err
	}
	defer r.g.mu.Unlock()
	if r.g.closed { // with the group
		return nil
	}
	k := r.known
	if k == nil {
		return fmt.Errorf("%w: registration closed twice", ErrInvalid)
	}
	if err := r.g.repeats(k.region.Memory()); err != nil {
		return err
	}
	r.known = nil
	if k.uses--; k.uses > 0 {
		return nil
	}
	g := r.g
	g.registered = slices.DeleteFunc(g.registered, func(have *known) bool { return have == k })
	return k.region.Close()
}

// regionOf finds the registration that holds m, or registers m for one operation.
// Where the pipeline does what is needed, or nothing is, spare takes m instead.
func (g *Group) regionOf(m mem.Memory, spare *staging.Unregistered, private bool) (region transport.MemoryRegion, off int, temporary bool, err error) {
	if m.Len() == 0 {
		return nil, 0, false, nil // no part of it is ever used
	}
	for _, s := range g.slabs {
		if off, ok := mem.Contains(s.memory, m); ok {
			if !s.holds(off, m.Len()) {
				return nil, 0, false, fmt.Errorf("%w: the collective's memory has been freed", ErrInvalid)
			}
			return s.region, off, false, nil
		}
	}
	for _, k := range g.registered {
		if off, ok := mem.Contains(k.region.Memory(), m); ok && (!private || onDevice(m)) {
			return k.region, off, false, nil
		}
	}
	if private || g.pins {
		spare.M = m
		return spare, 0, false, nil
	}
	region, err = g.tr.Register(m)
	return region, 0, true, err
}

// keepsPrivate says that r's plan sends no messages and that registering memory
// would not make it one that others can address.
func (g *Group) keepsPrivate(j *pipeline.Job) bool {
	return g.local != nil && g.sharedTr == nil && !g.sharesAll && j.Program.UsesSharedMemory()
}
