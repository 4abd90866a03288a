package intranode

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Mapping a peer's device memory takes far longer than most collectives, so mappings are cached until
// the owner withdraws the memory (see ADR 32).
//
// The owner numbers its exports. Each control segment has a bit for every export of every local rank:
// the owner's bit means that the export is valid, and a peer's that the peer may have it mapped. A peer
// sets its bit before it checks the owner's. The owner clears its bit and then waits for the peers'.

const (
	// maxExports is the number of buffers that a rank can export at a time.
	maxExports = 1024
	// sweepInterval is the time between checks for withdrawn exports.
	sweepInterval = 2 * time.Millisecond
)

// An exportID identifies an export among the local ranks.
type exportID struct{ owner, number int }

// A bit is a flag in a control segment.
type bit struct {
	word *uint64
	mask uint64
}

func (b bit) isSet() bool { return atomic.LoadUint64(b.word)&b.mask != 0 }
func (b bit) set()        { atomic.OrUint64(b.word, b.mask) }
func (b bit) clear()      { atomic.AndUint64(b.word, ^b.mask) }

func (s *segment) exportBit(id exportID) bit {
	i := id.owner*maxExports + id.number
	return bit{s.word(exportsOffset + i/64*8), 1 << (i % 64)}
}

// An export is device memory that peers may map, or the reason why they cannot.
type export struct {
	id     exportID
	handle []byte
	err    error
}

type addressRange struct {
	address uintptr
	length  int
}

// export returns the export of m, creating it on first use.
func (n *Node) export(d reduce.Device, m mem.Memory) export {
	n.devices.exportsMu.Lock()
	defer n.devices.exportsMu.Unlock()

	key := addressRange{m.Address(), m.Len()}
	e, ok := n.devices.exports[key]
	if ok {
		return e
	}
	for e.id.owner = n.localRank; n.userOf(e.id) >= 0; {
		if e.id.number++; e.id.number == maxExports {
			return export{err: fmt.Errorf("%d buffers are shared already", maxExports)}
		}
	}
	if e.handle, e.err = d.Export(m); e.err == nil {
		n.segments[n.localRank].exportBit(e.id).set()
	}
	n.devices.exports[key] = e
	return e
}

// userOf returns a live local rank whose bit for id is set, or -1.
func (n *Node) userOf(id exportID) int {
	for i := range n.segments {
		if n.segments[i].exportBit(id).isSet() && (i == n.localRank || !n.exited(i)) {
			return i
		}
	}
	return -1
}

// Unexport waits until no peer has the registered device memory m mapped. It may be called from any
// goroutine, also during an operation that does not use m. It fails if a peer does not respond within
// PeerTimeout.
func (n *Node) Unexport(m mem.Memory) error {
	key := addressRange{m.Address(), m.Len()}
	n.devices.exportsMu.Lock()
	e, ok := n.devices.exports[key]
	delete(n.devices.exports, key)
	n.devices.exportsMu.Unlock()

	if !ok || e.err != nil {
		return nil
	}
	return n.withdraw(e.id)
}

// withdrawAll withdraws all exports. It keeps their entries, so that a concurrent Unexport waits too.
func (n *Node) withdrawAll() error {
	var ids []exportID
	n.devices.exportsMu.Lock()
	for _, e := range n.devices.exports {
		if e.err == nil {
			ids = append(ids, e.id)
		}
	}
	n.devices.exportsMu.Unlock()
	return n.withdraw(ids...)
}

// withdraw invalidates exports of this rank, and waits until its peers have unmapped them.
func (n *Node) withdraw(ids ...exportID) error {
	own := &n.segments[n.localRank]
	for _, id := range ids {
		own.exportBit(id).clear()
	}

	end := time.Now().Add(n.peerTimeout())
	for _, id := range ids {
		for {
			// An operation may reuse the number for a new export, but only after all peers have unmapped it.
			user := n.userOf(id)
			if reused := user == n.localRank || own.exportBit(id).isSet(); user < 0 || reused {
				break
			}
			if n.devices.unresponsive.Load() || time.Now().After(end) {
				n.devices.unresponsive.Store(n.devices.revoked.Load()) // after an abort, wait only once
				return fmt.Errorf("rank %d does not respond and still has this rank's GPU memory mapped; "+
					"do not free registered buffers until its process exits", n.Ranks[user])
			}
			time.Sleep(transport.SpinDuration / 10)
		}
	}
	return nil
}

// An importCache holds this rank's mappings of its peers' exports. A goroutine closes those that have
// been withdrawn, so that their owners do not have to wait for this rank's next operation.
type importCache struct {
	segments []segment
	own      *segment
	stop     chan struct{} // nil unless the goroutine is running
	sweeper  sync.WaitGroup

	acquired bool // between acquire and release; not accessed by the goroutine

	// mu guards the fields below. It is not held while an operation waits, because that may take as long
	// as the slowest rank of the group.
	mu       sync.Mutex
	inUse    []exportID // the device may use their mappings until release
	mappings map[exportID]map[reduce.Device]*mapping
	err      error // from closing mappings
}

// A mapping is the result of reduce.Device.Import.
type mapping struct {
	memory mem.Memory
	close  func() error
	err    error
	tested bool // see Node.testPattern
}

// errWithdrawn indicates that a peer aborted the operation before its memory was mapped.
var errWithdrawn = errors.New("the peer has withdrawn its GPU memory")

// acquire starts an operation that may call get.
func (c *importCache) acquire() {
	c.acquired = true
	if c.stop == nil {
		c.stop = make(chan struct{})
		c.mappings = map[exportID]map[reduce.Device]*mapping{}
		c.sweeper.Go(c.sweepPeriodically)
	}
}

// release allows the mappings that get has returned to be closed.
func (c *importCache) release() {
	if !c.acquired {
		return
	}
	c.acquired = false

	c.mu.Lock()
	defer c.mu.Unlock()
	c.inUse = c.inUse[:0]
}

// get returns the mapping of e on d, creating it on first use. It is valid until release.
func (c *importCache) get(d reduce.Device, e export) *mapping {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.inUse = append(c.inUse, e.id)
	if m := c.mappings[e.id][d]; m != nil {
		return m
	}
	if c.mappings[e.id] == nil {
		c.mappings[e.id] = map[reduce.Device]*mapping{}
		c.own.exportBit(e.id).set()
	}
	m := &mapping{err: errWithdrawn}
	if c.valid(e.id) {
		m.memory, m.close, m.err = d.Import(e.handle)
	}
	c.mappings[e.id][d] = m
	return m
}

func (c *importCache) valid(id exportID) bool { return c.segments[id.owner].exportBit(id).isSet() }

func (c *importCache) sweepPeriodically() {
	ticker := time.NewTicker(sweepInterval)
	defer ticker.Stop()
	for {
		select {
		case <-c.stop:
			return
		case <-ticker.C:
			c.sweep()
		}
	}
}

// sweep closes the mappings of withdrawn exports. It compares whole words of bits, so that its cost
// does not grow with the number of mappings.
func (c *importCache) sweep() {
	for owner := range c.segments {
		if &c.segments[owner] == c.own {
			continue
		}
		for first := 0; first < maxExports; first += 64 {
			id := exportID{owner, first}
			mapped := atomic.LoadUint64(c.own.exportBit(id).word)
			if mapped&^atomic.LoadUint64(c.segments[owner].exportBit(id).word) != 0 {
				c.closeExcept(c.valid)
			}
		}
	}
}

func (c *importCache) closeExcept(keep func(exportID) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, byDevice := range c.mappings {
		if keep(id) || slices.Contains(c.inUse, id) {
			continue
		}
		for _, m := range byDevice {
			if m.close != nil {
				c.err = errors.Join(c.err, m.close())
			}
		}
		delete(c.mappings, id)
		c.own.exportBit(id).clear()
	}
}

// close stops the goroutine and closes all mappings. No device work may be pending on them.
func (c *importCache) close() {
	c.release()
	if c.stop != nil {
		close(c.stop)
		c.sweeper.Wait()
		c.stop = nil
		c.closeExcept(func(exportID) bool { return false })
	}
}
