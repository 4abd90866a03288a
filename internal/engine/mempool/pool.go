// Package mempool allocates the scratch memory of collectives outside the Go heap.
package mempool

import (
	"errors"
	"fmt"
	"log/slog"
	"math/bits"
	"os"
	"sync"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
	"github.com/ringo-ccl/ringo/mem"
)

const (
	// MaxSlot is the maximum size of a slot, and of a slab, in bytes.
	MaxSlot = 4 << 20
	// slotsPerSlab sizes a new slab relative to the requested slot, so that a small request does
	// not wait for 4 MiB to be pinned.
	slotsPerSlab = 16
	// DefaultPoolLimit is the default for PoolConfig.Limit, in bytes.
	DefaultPoolLimit = 64 << 20
)

// ErrPoolExhausted is wrapped by the error from [Pool.Get] when a request would exceed the pool's
// limit.
var ErrPoolExhausted = errors.New("pool exhausted")

// Pinning is a Pool's policy for locking its memory in RAM.
type Pinning uint8

const (
	// PinIfAllowed pins memory if possible and otherwise falls back to pageable memory.
	// Stats.PinError reports the cause of a fallback.
	PinIfAllowed Pinning = iota
	// PinAlways makes Get fail if memory cannot be pinned.
	PinAlways
	// PinNever uses pageable memory.
	PinNever
)

// PoolConfig configures a [Pool]. The zero value selects the defaults.
type PoolConfig struct {
	// Limit is the maximum number of bytes that the pool maps. The default is 64 MiB.
	Limit int
	// Pin is the pinning policy. The default is PinIfAllowed.
	Pin Pinning
	// Logger, if not nil, is told the cause of the first fallback to pageable memory.
	Logger *slog.Logger
}

// Pool allocates page-aligned slots outside the Go heap. Sizes are rounded up to a power of two
// between one page and [MaxSlot]. Slots are carved from larger blocks, called slabs, which stay
// mapped until Close; unused slabs are unmapped earlier if the pool reaches its limit. Get and
// Release do not allocate, except when Get maps a new slab.
//
// A Pool is safe for concurrent use. Each call takes a mutex, so get slots when setting up an
// operation, not for each message.
type Pool struct {
	config PoolConfig
	unit   int // size of the smallest slot: one page

	mu     sync.Mutex
	slabs  []*slab
	stats  Stats
	closed bool
}

// NewPool returns an empty pool. It maps nothing until the first Get.
func NewPool(c PoolConfig) *Pool {
	if c.Limit <= 0 {
		c.Limit = DefaultPoolLimit
	}
	return &Pool{config: c, unit: os.Getpagesize(), stats: Stats{Limit: c.Limit}}
}

// Get returns a slot of n bytes, where 0 <= n <= MaxSlot. The caller must release it.
func (p *Pool) Get(n int) (*Slot, error) {
	if n < 0 || n > MaxSlot {
		return nil, fmt.Errorf("mem: get slot: size is %d bytes, want 0 to %d; use Alloc for larger buffers", n, MaxSlot)
	}
	order := slotOrder(n, p.unit)

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, errors.New("mem: get slot: the pool is closed")
	}

	for _, s := range p.slabs {
		if slot := s.alloc(n, order); slot != nil {
			p.stats.recordGet(p.unit << order)
			return slot, nil
		}
	}

	s, err := p.grow(n, order)
	if err != nil {
		return nil, err
	}
	slot := s.alloc(n, order) // not nil, because grow made the slab large enough
	p.stats.recordGet(p.unit << order)
	return slot, nil
}

// SlotSize returns the number of bytes that a slot of n bytes occupies in a [Pool].
func SlotSize(n int) int {
	page := os.Getpagesize()
	return page << slotOrder(n, page)
}

// slotOrder returns log2 of the number of units that a slot of n bytes occupies. That number is a power
// of two, and at least 1.
func slotOrder(n, unit int) int {
	lastByte := max(n, 1) - 1
	lastUnit := lastByte / unit
	return bits.Len(uint(lastUnit)) // the smallest order with lastUnit < 1<<order
}

// grow maps a new slab that can hold a slot of unit<<order bytes. n, the requested size, appears only
// in the error. The caller holds p.mu, as it does for trim and pin.
func (p *Pool) grow(n, order int) (*slab, error) {
	slot := p.unit << order
	if p.config.Limit-p.stats.Mapped < slot {
		p.trim()
	}
	left := p.config.Limit - p.stats.Mapped
	if left < slot {
		return nil, fmt.Errorf("mem: no free slot of %v: %w: %v of %v are in use by %d slots; "+
			"release slots sooner or raise PoolConfig.Limit",
			bytesize.Format(n), ErrPoolExhausted, bytesize.Format(p.stats.InUse), bytesize.Format(p.config.Limit), p.stats.Slots)
	}

	// The buddy allocator needs a power of two. Each of the three bounds is one, and is at least slot.
	largestPowerOfTwo := 1 << (bits.Len(uint(left)) - 1)
	bytes := min(MaxSlot, slot*slotsPerSlab, largestPowerOfTwo)
	s, err := newSlab(p, bytes, p.unit)
	if err != nil {
		return nil, err
	}
	if err := p.pin(s.block); err != nil {
		return nil, errors.Join(err, s.block.Close())
	}

	s.memory = s.block.Memory() // after pin, which changes its Kind
	p.slabs = append(p.slabs, s)
	p.stats.Mapped += bytes
	return s, nil
}

// trim unmaps unused slabs to free capacity for a slab of a different size.
func (p *Pool) trim() {
	var kept []*slab
	for _, s := range p.slabs {
		if !s.free.allFree() {
			kept = append(kept, s)
			continue
		}
		if err := s.block.Close(); err != nil { // it is still mapped and usable
			kept = append(kept, s)
			continue
		}

		p.stats.Mapped -= s.memory.Len()
		if s.memory.Kind() == mem.Pinned {
			p.stats.Pinned -= s.memory.Len()
		}
	}
	p.slabs = kept
}

// pin applies the pinning policy to b. It returns an error only for PinAlways.
func (p *Pool) pin(b *mem.Block) error {
	if p.config.Pin == PinNever {
		return nil
	}

	err := b.Pin()
	if err == nil {
		p.stats.Pinned += b.Memory().Len()
		return nil
	}

	firstFailure := p.stats.PinError == nil
	p.stats.PinError = err
	if p.config.Pin == PinAlways {
		return err
	}
	if firstFailure && p.config.Logger != nil {
		p.config.Logger.Info("cannot pin scratch memory, falling back to pageable memory", "cause", err)
	}
	return nil
}

// release returns slot to the pool.
func (p *Pool) release(slot *Slot) {
	p.mu.Lock()
	defer p.mu.Unlock()

	slot.checkInUse("released twice")
	slot.slab.release(slot)
	p.stats.recordRelease(p.unit << slot.order)
}

// Stats returns a snapshot of the pool's usage.
func (p *Pool) Stats() Stats {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stats
}

// Close unmaps all slabs. If any slot is in use, it returns an error and leaves the pool open. The
// caller must first deregister any slabs that it registered with a transport or device.
func (p *Pool) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return errors.New("mem: close pool: already closed")
	}
	if p.stats.Slots > 0 {
		return fmt.Errorf("mem: close pool: %d slots (%v) are still in use; release them first",
			p.stats.Slots, bytesize.Format(p.stats.InUse))
	}

	var err error
	for _, s := range p.slabs {
		err = errors.Join(err, s.block.Close())
	}
	p.slabs = nil
	p.closed = true
	p.stats.Mapped = 0
	p.stats.Pinned = 0
	return err
}

// Stats describes the usage of a [Pool]. All sizes are in bytes.
type Stats struct {
	// Limit is the configured maximum, Mapped is the total size of the slabs, and Pinned is the
	// part of Mapped that is pinned.
	Limit, Mapped, Pinned int
	// InUse is the total size of the slots in use, each rounded up to a power of two. Peak is its
	// high-water mark.
	InUse, Peak int
	// Slots is the number of slots in use.
	Slots int
	// PinError is the most recent pinning error, or nil if pinning has never failed.
	PinError error
}

func (s *Stats) recordGet(n int) {
	s.Slots++
	s.InUse += n
	s.Peak = max(s.Peak, s.InUse)
}

func (s *Stats) recordRelease(n int) {
	s.Slots--
	s.InUse -= n
}

// slab is a block owned by a pool and divided into page-sized units.
type slab struct {
	pool   *Pool
	block  *mem.Block
	memory mem.Memory
	unit   int // bytes
	free   buddyAllocator
	slots  []Slot // slots[i] is the slot that begins at unit i
}

// newSlab maps a slab of n bytes for p. n must be unit times a power of two.
func newSlab(p *Pool, n, unit int) (*slab, error) {
	block, err := AllocHuge(n)
	if err != nil {
		return nil, err
	}

	units := n / unit
	order := bits.Len(uint(units)) - 1 // units is 1<<order
	s := &slab{
		pool:  p,
		block: block,
		unit:  unit,
		free:  newBuddyAllocator(order),
		slots: make([]Slot, units),
	}
	for i := range s.slots {
		s.slots[i] = Slot{slab: s, off: i * unit}
	}
	return s, nil
}

// alloc returns a slot of length n that occupies unit<<order bytes, or nil if it does not fit.
func (s *slab) alloc(n, order int) *Slot {
	i, ok := s.free.alloc(order)
	if !ok {
		return nil
	}

	slot := &s.slots[i]
	slot.n = n
	slot.order = order
	slot.inUse = true
	return slot
}

// release returns slot to the slab.
func (s *slab) release(slot *Slot) {
	slot.inUse = false
	s.free.release(slot.off/s.unit, slot.order)
}

// Slot is a page-aligned buffer from a [Pool], owned by the caller until Release. Its initial
// contents are unspecified.
//
// Calling any method after Release panics, because such a bug would otherwise corrupt results
// silently. The pool reuses Slot values, so the check works only until Get returns the same Slot
// again.
type Slot struct {
	slab  *slab
	off   int // within the slab
	n     int // requested length, at most unit<<order
	order int
	inUse bool
}

// Memory returns the slot's memory, which has the length passed to Get.
func (s *Slot) Memory() mem.Memory {
	s.checkInUse("used after release")
	return s.slab.memory.Slice(s.off, s.n)
}

// Bytes returns the slot's bytes.
func (s *Slot) Bytes() []byte { return s.Memory().Bytes() }

// Slab returns the slab that contains the slot, so that one registration can cover all its slots. A
// slab stays mapped at least as long as any of its slots is in use.
func (s *Slot) Slab() mem.Memory {
	s.checkInUse("used after release")
	return s.slab.memory
}

// Offset returns the slot's byte offset in its slab.
func (s *Slot) Offset() int {
	s.checkInUse("used after release")
	return s.off
}

// Release returns the slot to its pool. It must be called once, from any goroutine.
func (s *Slot) Release() { s.slab.pool.release(s) }

// checkInUse panics with the given description if s has been released.
func (s *Slot) checkInUse(misuse string) {
	if !s.inUse {
		//nolint:forbidigo // continuing after misuse would corrupt results
		panic("mem: slot " + misuse)
	}
}
