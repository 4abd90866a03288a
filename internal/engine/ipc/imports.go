package ipc

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// sweepInterval is the time between checks for withdrawn exports.
const sweepInterval = 2 * time.Millisecond

// imports holds this rank's mappings of its peers' exports. A goroutine closes those that have been
// withdrawn, so that their owners do not have to wait for this rank's next operation.
type imports struct {
	stop    chan struct{} // nil unless the goroutine is running
	sweeper sync.WaitGroup

	acquired bool // Import was called since ReleaseAll; not accessed by the goroutine

	// mu guards the fields below. It is not held while an operation waits, because that may take as long
	// as the slowest rank of the group.
	mu       sync.Mutex
	inUse    []ID // the device may use their mappings until they are released
	mappings map[ID]map[reduce.Device]*Mapping
	err      error // from closing mappings
}

// A Mapping is the result of reduce.Device.Import.
type Mapping struct {
	Memory mem.Memory
	Err    error
	Tested bool // see PatternTest
	close  func() error
}

// errWithdrawn indicates that a peer aborted the operation before its memory was mapped.
var errWithdrawn = errors.New("the peer has withdrawn its GPU memory")

// Import returns the mapping of e on d, creating it on first use. The mapping stays open at least until Release
// or ReleaseAll. The caller must call one of these even if the mapping has an error.
func (t *Table) Import(d reduce.Device, e Export) *Mapping {
	c := &t.imports
	c.acquired = true
	if c.stop == nil {
		c.stop = make(chan struct{})
		c.sweeper.Go(t.sweepPeriodically)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	c.inUse = append(c.inUse, e.ID)
	if m := c.mappings[e.ID][d]; m != nil {
		return m
	}
	if c.mappings[e.ID] == nil {
		c.mappings[e.ID] = map[reduce.Device]*Mapping{}
		t.bit(t.localRank, e.ID).set()
	}
	m := &Mapping{Err: errWithdrawn}
	if t.Valid(e.ID) {
		m.Memory, m.close, m.Err = d.Import(e.Handle)
	}
	c.mappings[e.ID][d] = m
	return m
}

// Release allows the mappings of the exports of local rank owner to be closed.
func (t *Table) Release(owner int) {
	c := &t.imports
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inUse = slices.DeleteFunc(c.inUse, func(id ID) bool { return id.Owner == owner })
}

// ReleaseAll allows all mappings to be closed.
func (t *Table) ReleaseAll() {
	c := &t.imports
	if !c.acquired {
		return
	}
	c.acquired = false

	c.mu.Lock()
	defer c.mu.Unlock()
	c.inUse = c.inUse[:0]
}

func (t *Table) sweepPeriodically() {
	ticker := time.NewTicker(sweepInterval)
	defer ticker.Stop()
	for {
		select {
		case <-t.imports.stop:
			return
		case <-ticker.C:
			t.sweep()
		}
	}
}

// sweep closes the mappings of withdrawn exports. It compares whole words of bits, so that its cost
// does not grow with the number of mappings.
func (t *Table) sweep() {
	for owner := range t.Ranks {
		if owner == t.localRank {
			continue
		}
		for first := 0; first < MaxExports; first += 64 {
			id := ID{owner, first}
			mapped := atomic.LoadUint64(t.bit(t.localRank, id).word)
			if mapped&^atomic.LoadUint64(t.bit(owner, id).word) != 0 {
				t.closeExcept(t.Valid)
			}
		}
	}
}

func (t *Table) closeExcept(keep func(ID) bool) {
	c := &t.imports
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
		t.bit(t.localRank, id).clear()
	}
}

// closeImports stops the goroutine and closes all mappings. No device work may be pending on them.
func (t *Table) closeImports() {
	t.ReleaseAll()
	if c := &t.imports; c.stop != nil {
		close(c.stop)
		c.sweeper.Wait()
		c.stop = nil
		t.closeExcept(func(ID) bool { return false })
	}
}
