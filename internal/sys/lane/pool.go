package lane

import "github.com/ringo-ccl/ringo/internal/sys/prefetch"

// A Pool holds the blocks in which a rank stages pieces for its lanes. It is not safe for concurrent use, and nor are
// different lanes of one Pool.
//
// A reader has just brought the cache lines of a block into its own cache, so that block is the cheapest one for its
// next send. If it has been sending too, it therefore keeps the block, and gives the sender one of its own in exchange.
// For example, when ranks A and B send each other one piece after another:
//
//	A stages in block 1, B in block 2
//	B reads block 1, keeps it and gives A block 3; A likewise keeps block 2 and gives B block 4
//	A stages in block 2, B in block 1, and so on
//
// Blocks thus move between the pools, but each pool always owns the same number. A rank can stage a piece whenever
// fewer than that number of its pieces are unconsumed, whatever the other ranks do.
type Pool struct {
	geometry Geometry
	memory   [][]byte // that each rank has contributed
	classes  [2]class // small and large
	lanes    []*Lane
	staged   *block // by the latest call of Stage
	unsent   int    // readers to which that piece has yet to be sent
	pieces   uint64 // staged so far

	clock       *clock // nil if distances are unknown
	nonTemporal bool   // use non-temporal stores for a far reader
	crowded     bool
	cycle       int // see defaultCycle
}

// A blockID names a block by its class, the rank in whose memory it lies, and its index there.
type blockID uint16

const (
	indexBits  = 9
	ownerBits  = 6
	classShift = indexBits + ownerBits
)

func (id blockID) class() int { return int(id >> classShift) }
func (id blockID) home() int  { return int(id>>indexBits) % MaxOwners }
func (id blockID) index() int { return int(id % MaxBlocks) }

// A block is one of the blocks that a pool owns. An exchange changes its id.
type block struct {
	id blockID
	// inCache is set if this rank has read the block since it last staged a piece in it.
	inCache bool

	// These describe the piece in the block.
	exchangeable bool
	bypassed     bool   // it was written with non-temporal stores
	readers      int    // that are not known to have consumed it
	length       int    // in bytes
	number       uint64 // the value of Pool.pieces
}

// A class holds the blocks of one size.
type class struct {
	size, offset, stride, count int

	// The free blocks are free[first] and the following, cyclically. The last is the most likely to be in the cache.
	free       [MaxBlocks]*block
	first, len uint

	// wanted is the number of pieces that this rank has staged, less the blocks that it has kept, up to count. A rank
	// that only receives keeps no blocks, because that would double the memory that the sender passes through.
	wanted int
	// fresh is the number of blocks that have been sent since the pool last reclaimed any, not counting those from exchanges.
	fresh int
}

func (c *class) last() **block { return &c.free[(c.first+c.len-1)%MaxBlocks] }

func (c *class) pushLast(b *block) {
	c.len++
	*c.last() = b
}

func (c *class) popFirst() *block {
	b := c.free[c.first%MaxBlocks]
	c.first++
	c.len--
	return b
}

// NewPool returns the pool of rank self. memory has an element for each rank with which it will have a lane, and for
// self, in the same order on all ranks. Each element has g.PoolSize() bytes and is aligned to a page.
func NewPool(g Geometry, memory [][]byte, self int) *Pool {
	p := &Pool{geometry: g, memory: memory, cycle: defaultCycle, clock: cpuClock, nonTemporal: gainsFromNonTemporal}
	p.classes[0] = class{size: SmallBlock, offset: g.LargeBlocks * g.LargeBlock, stride: smallStride, count: g.SmallBlocks}
	p.classes[1] = class{size: g.LargeBlock, stride: g.LargeBlock, count: g.LargeBlocks}

	for k := range p.classes {
		c := &p.classes[k]
		blocks := make([]block, c.count)
		for i := range blocks {
			blocks[i].id = blockID(k<<classShift | self<<indexBits | i)
			c.pushLast(&blocks[i])
		}
	}
	return p
}

// Connect makes l an end of a lane that stages its pieces in p. own and peer are the memory of the two ends. Each has
// Geometry.EndSize bytes, is aligned to 512, and must be zero when the first end starts to use it.
func (p *Pool) Connect(l *Lane, own, peer []byte) {
	slotSize := p.geometry.SlotSize
	*l = Lane{pool: p, maxInline: slotSize - slotHeaderSize}
	l.out, l.own = endOf(own, slotSize)
	l.in, l.peer = endOf(peer, slotSize)
	l.peerConsumed = &l.peer.consumed
	p.lanes = append(p.lanes, l)
}

// SetCrowded tells p whether the host has more busy processes than CPUs. The default is false. On a crowded host, a
// reader may run next on any CPU, including this one. The pool then uses only cached stores, and as few blocks as it can.
func (p *Pool) SetCrowded(crowded bool) {
	p.crowded = crowded
	p.cycle = defaultCycle
	if crowded {
		p.cycle = 1
	}
}

// defaultCycle is the number of blocks that a pool uses before it takes back the consumed ones. Using all blocks in turn
// would take more room in the cache, and each block costs page faults when it is first used. But taking blocks back costs
// a cache miss.
const defaultCycle = 8

// classFor returns the class for a piece of n bytes.
func (p *Pool) classFor(n int) *class {
	if small := &p.classes[0]; n <= SmallBlock && small.count > 0 {
		return small
	}
	return &p.classes[1]
}

// Capacity returns the number of pieces of n bytes that can be unconsumed at once.
func (p *Pool) Capacity(n int) int { return p.classFor(n).count }

const (
	// maxPrefetched is the size in bytes up to which a send claims the cache lines for the next piece.
	maxPrefetched = 16 << 10
	// minNonTemporal is the size in bytes from which non-temporal stores make up for the fence after them.
	minNonTemporal = 2<<10 + 1
)

// Stage copies data, which has at most Geometry.LargeBlock bytes, to a block, and reports whether there was a free one.
// If not, the caller can wait for [Pool.Blocker]. Otherwise it must call [Lane.SendStaged] on exactly so many lanes of the
// pool as there are readers, before it stages the next piece. Stage has no effect if reading data faults.
func (l *Lane) Stage(data []byte, readers int) bool {
	p := l.pool
	length := len(data)
	c := p.classFor(length)
	if c.len == 0 {
		p.reclaim()
		if c.len == 0 {
			return false
		}
	}

	b := *c.last()
	dst := p.bytes(b.id, length)
	isFar := len(data) >= minNonTemporal && l.IsFar(len(data)) // also keeps the estimate current for other callers
	b.bypassed = isFar && p.nonTemporal && !b.inCache
	if b.bypassed {
		whole := len(data) &^ (CacheLine - 1)
		copy(dst[whole:], data[whole:])
		copyLines(dst, data[:whole])
	} else {
		Copy(dst, data)
	}

	c.len--
	c.wanted = min(c.wanted+1, c.count)
	p.pieces++
	p.staged = b
	b.readers = readers
	b.exchangeable = readers == 1
	b.length = length
	b.number = p.pieces

	p.unsent = readers
	return true
}

// finishSend follows the last send of the staged piece.
func (p *Pool) finishSend() {
	b := p.staged
	if b.inCache { // the next piece will probably get a block from an exchange too
		b.inCache = false
		return
	}

	// The readers are busy with this piece, so this is the best time to prepare the block for the next one.
	c := &p.classes[b.id.class()]
	c.fresh++
	if c.fresh >= p.cycle {
		c.fresh = 0
		p.reclaim()
	}

	// A reader's CPU still has the cache lines of that block. Take them back, so that the next piece need not wait for them.
	if !p.crowded && b.length <= maxPrefetched && !b.bypassed && c.len > 0 && !(*c.last()).inCache {
		prefetch.Write(p.bytes((*c.last()).id, b.length))
	}
}

// reclaim takes back all blocks whose pieces have been consumed.
func (p *Pool) reclaim() {
	for _, l := range p.lanes {
		if l.holding > 0 {
			l.reclaim()
		}
	}
}

// Blocker says what Stage needs for a piece of n bytes: the peer's counter on the lane with the returned index must reach count.
// The lanes are numbered from 0, in the order of Connect. count is 0 if a block is free.
func (p *Pool) Blocker(n int) (index int, count uint64) {
	c := p.classFor(n)
	if c.len > 0 {
		return 0, 0
	}

	oldest := p.pieces + 1
	for i, l := range p.lanes {
		for number := l.reclaimed; number < l.sent && l.holding > 0; number++ {
			b := l.held[number%SlotCount]
			if b != nil && b.number < oldest && &p.classes[b.id.class()] == c {
				oldest = b.number
				index = i
				count = number + 1
			}
		}
	}
	return index, count
}

// release notes that a reader has consumed the piece in b. If that piece was exchangeable, *given is the reader's
// replacement for b.
func (p *Pool) release(b *block, given *blockID) {
	b.readers--
	if b.readers > 0 {
		return
	}

	if b.exchangeable {
		if id := *given; id.class() == b.id.class() && p.exists(id) {
			b.id = id
		}
	}

	// Keep a block that is in the cache in the last place.
	c := &p.classes[b.id.class()]
	if c.len > 0 && (*c.last()).inCache {
		c.first--
		c.len++
		c.free[c.first%MaxBlocks] = b
	} else {
		c.pushLast(b)
	}
}

// exchange returns the block to give back for the block id, which this rank has just read.
func (p *Pool) exchange(id blockID) (given blockID) {
	c := &p.classes[id.class()]
	if c.wanted == 0 || !p.exists(id) {
		return id
	}
	if c.len == 0 {
		p.reclaim()
		if c.len == 0 {
			return id
		}
	}

	b := c.popFirst()
	given = b.id
	b.id = id
	b.inCache = true
	c.pushLast(b)
	c.wanted--
	return given
}

// exists reports whether id, which may come from a faulty peer, names a block.
func (p *Pool) exists(id blockID) bool {
	return id.home() < len(p.memory) && id.index() < p.classes[id.class()].count
}

// bytes returns the first n bytes of a block, or nil if there are no such bytes.
func (p *Pool) bytes(id blockID, n int) []byte {
	c := &p.classes[id.class()]
	home, index := id.home(), id.index()
	if home >= len(p.memory) || index >= c.count || uint(n) > uint(c.size) {
		return nil
	}
	return p.memory[home][c.offset+index*c.stride:][:n]
}
