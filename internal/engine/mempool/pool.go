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
	// MaxBuffer is the maximum size of a buffer, and of a slab, in bytes.
	MaxBuffer = 4 << 20
	// buffersPerSlab sizes a new slab relative to the requested buffer, so that a small request does
	// not wait for 4 MiB to be pinned.
	buffersPerSlab = 16
	// DefaultPoolLimit is the default for PoolConfig.Limit, in bytes.
	DefaultPoolLimit = 64 << 20
)

// ErrPoolExhausted is wrapped by the error from [Pool.Get] when a request would exceed the pool's
// limit.
var ErrPoolExhausted = errors.New("pool exhausted")

// PoolConfig configures a [Pool]. The zero value selects the defaults.
type PoolConfig struct {
	// Limit is the maximum number of bytes that the pool maps. The default is 64 MiB.
	Limit int
	// Logger, if not nil, is told the cause of the first fallback to pageable memory.
	Logger *slog.Logger
}

// Pool allocates page-aligned buffers outside the Go heap. Sizes are rounded up to a power of two
// between one page and [MaxBuffer]. Buffers are carved from larger blocks, called slabs, which stay
// mapped until Close; unused slabs are unmapped earlier if the pool reaches its limit. Get and
// Release do not allocate, except when Get maps a new slab. Slabs are pinned if possible; see
// Stats.PinError.
//
// A Pool is safe for concurrent use. Each call takes a mutex, so get buffers when setting up an
// operation, not for each message.
type Pool struct {
	config PoolConfig
	unit   int // size of the smallest buffer: one page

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

// Get returns a buffer of n bytes, where 0 <= n <= MaxBuffer. The caller must release it.
func (p *Pool) Get(n int) (*Buffer, error) {
	if n < 0 || n > MaxBuffer {
		return nil, fmt.Errorf("mem: get buffer: size is %d bytes, want 0 to %d", n, MaxBuffer)
	}
	order := bufferOrder(n, p.unit)

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, errors.New("mem: get buffer: the pool is closed")
	}

	for _, s := range p.slabs {
		if buffer := s.alloc(n, order); buffer != nil {
			p.stats.recordGet(p.unit << order)
			return buffer, nil
		}
	}

	s, err := p.grow(n, order)
	if err != nil {
		return nil, err
	}
	buffer := s.alloc(n, order) // not nil, because grow made the slab large enough
	p.stats.recordGet(p.unit << order)
	return buffer, nil
}

// BufferSize returns the number of bytes that a buffer of n bytes occupies in a [Pool].
func BufferSize(n int) int {
	page := os.Getpagesize()
	return page << bufferOrder(n, page)
}

// bufferOrder returns log2 of the number of units that a buffer of n bytes occupies. That number is a power
// of two, and at least 1.
func bufferOrder(n, unit int) int {
	lastByte := max(n, 1) - 1
	lastUnit := lastByte / unit
	return bits.Len(uint(lastUnit)) // the smallest order with lastUnit < 1<<order
}

// grow maps a new slab that can hold a buffer of unit<<order bytes. n, the requested size, appears only
// in the error. The caller holds p.mu, as it does for trim and pin.
func (p *Pool) grow(n, order int) (*slab, error) {
	buffer := p.unit << order
	if p.config.Limit-p.stats.Mapped < buffer {
		p.trim()
	}
	left := p.config.Limit - p.stats.Mapped
	if left < buffer {
		return nil, fmt.Errorf("mem: no free buffer of %v: %w: %v of %v are in use by %d buffers",
			bytesize.Format(n), ErrPoolExhausted, bytesize.Format(p.stats.InUse), bytesize.Format(p.config.Limit), p.stats.Buffers)
	}

	// The buddy allocator needs a power of two. Each of the three bounds is one, and holds the buffer.
	largestPowerOfTwo := 1 << (bits.Len(uint(left)) - 1)
	bytes := min(MaxBuffer, buffer*buffersPerSlab, largestPowerOfTwo)
	s, err := newSlab(p, bytes, p.unit)
	if err != nil {
		return nil, err
	}

	p.pin(s.block)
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

// pin locks b in RAM if the system allows it. Pageable memory gives the same results.
func (p *Pool) pin(b *mem.Block) {
	err := b.Pin()
	if err == nil {
		p.stats.Pinned += b.Memory().Len()
		return
	}

	firstFailure := p.stats.PinError == nil
	p.stats.PinError = err
	if firstFailure && p.config.Logger != nil {
		p.config.Logger.Info("cannot pin scratch memory, falling back to pageable memory", "cause", err)
	}
}

// release returns buffer to the pool.
func (p *Pool) release(buffer *Buffer) {
	p.mu.Lock()
	defer p.mu.Unlock()

	buffer.checkInUse("released twice")
	buffer.slab.release(buffer)
	p.stats.recordRelease(p.unit << buffer.order)
}

// Stats returns a snapshot of the pool's usage.
func (p *Pool) Stats() Stats {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stats
}

// Close unmaps all slabs. If any buffer is in use, it returns an error and leaves the pool open. The
// caller must first deregister any slabs that it registered with a transport or device.
func (p *Pool) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return errors.New("mem: close pool: already closed")
	}
	if p.stats.Buffers > 0 {
		return fmt.Errorf("mem: close pool: %d buffers (%v) are still in use; release them first",
			p.stats.Buffers, bytesize.Format(p.stats.InUse))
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
	// InUse is the total size of the buffers in use, each rounded up to a power of two. Peak is its
	// high-water mark.
	InUse, Peak int
	// Buffers is the number of buffers in use.
	Buffers int
	// PinError is the most recent pinning error, or nil if pinning has never failed.
	PinError error
}

func (s *Stats) recordGet(n int) {
	s.Buffers++
	s.InUse += n
	s.Peak = max(s.Peak, s.InUse)
}

func (s *Stats) recordRelease(n int) {
	s.Buffers--
	s.InUse -= n
}

// slab is a block owned by a pool and divided into page-sized units.
type slab struct {
	pool    *Pool
	block   *mem.Block
	memory  mem.Memory
	unit    int // bytes
	free    buddyAllocator
	buffers []Buffer // buffers[i] is the buffer that begins at unit i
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
		pool:    p,
		block:   block,
		unit:    unit,
		free:    newBuddyAllocator(order),
		buffers: make([]Buffer, units),
	}
	for i := range s.buffers {
		s.buffers[i] = Buffer{slab: s, off: i * unit}
	}
	return s, nil
}

// alloc returns a buffer of length n that occupies unit<<order bytes, or nil if it does not fit.
func (s *slab) alloc(n, order int) *Buffer {
	i, ok := s.free.alloc(order)
	if !ok {
		return nil
	}

	buffer := &s.buffers[i]
	buffer.n = n
	buffer.order = order
	buffer.inUse = true
	return buffer
}

// release returns buffer to the slab.
func (s *slab) release(buffer *Buffer) {
	buffer.inUse = false
	s.free.release(buffer.off/s.unit, buffer.order)
}

// Buffer is a page-aligned buffer from a [Pool], owned by the caller until Release. Its initial
// contents are unspecified.
//
// Calling any method after Release panics, because such a bug would otherwise corrupt results
// silently. The pool reuses Buffer values, so the check works only until Get returns the same Buffer
// again.
type Buffer struct {
	slab  *slab
	off   int // within the slab
	n     int // requested length, at most unit<<order
	order int
	inUse bool
}

// Memory returns the buffer's memory, which has the length passed to Get.
func (b *Buffer) Memory() mem.Memory {
	b.checkInUse("used after release")
	return b.slab.memory.Slice(b.off, b.n)
}

// Bytes returns the buffer's bytes.
func (b *Buffer) Bytes() []byte { return b.Memory().Bytes() }

// Release returns the buffer to its pool. It must be called once, from any goroutine.
func (b *Buffer) Release() { b.slab.pool.release(b) }

// checkInUse panics with the given description if b has been released.
func (b *Buffer) checkInUse(misuse string) {
	if !b.inUse {
		//nolint:forbidigo // continuing after misuse would corrupt results
		panic("mem: buffer " + misuse)
	}
}
