// Package ipc maps device memory among the ranks of a host, for collectives and for messages.
//
// Mapping a peer's device memory takes far longer than most operations, so mappings are cached until the owner
// withdraws the memory.
//
// The owner numbers its exports. In shared memory, each rank has a bit for every export of every local rank.
// The owner's bit means that the export is valid, and a peer's bit means that this peer may have it mapped. To
// map an export, a peer sets its own bit and then checks the owner's. To withdraw it, the owner clears its own
// bit and then waits until the peers have cleared theirs. So either the peer sees the withdrawal and maps
// nothing, or the owner waits for that peer.
package ipc

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

const (
	// MaxExports is the number of buffers that a rank can export at a time.
	MaxExports = 1024
	// BitsSize is the size in bytes of one rank's bits, for up to 64 local ranks.
	BitsSize = 64 * MaxExports / 8
)

// Config describes the local ranks of a Table. A local rank is an index in Ranks.
type Config struct {
	// Ranks lists the ranks of the host, and Rank is this one.
	Ranks []int
	Rank  int
	// Bits holds BitsSize bytes of zeroed shared memory for each local rank.
	Bits [][]uint64
	// Exited reports whether the process of local rank i is known to have exited.
	Exited func(i int) bool
	// Held, if not nil, reports whether a debugger holds a rank, which is an element of Ranks.
	Held func(rank int) bool
	// Timeout limits the wait for a peer to close a mapping. Time in which that peer is held or this process
	// is suspended does not count.
	Timeout time.Duration
	// Warnings may be shared with other tables.
	Warnings *Warnings
}

// A Table holds one rank's exports and its mappings of its peers' exports. It is used by one goroutine at
// a time, except for Unexport.
type Table struct {
	Config
	localRank int
	imports   imports
	areas     map[areaKey]*Area // nil if the device cannot export memory

	exportsMu             sync.Mutex
	exports               map[addressRange]Export
	revoked, unresponsive atomic.Bool // see Withdraw
}

// NewTable returns an empty Table.
func NewTable(c Config) *Table {
	return &Table{
		Config:    c,
		localRank: slices.Index(c.Ranks, c.Rank),
		imports:   imports{mappings: map[ID]map[reduce.Device]*Mapping{}},
		areas:     map[areaKey]*Area{},
		exports:   map[addressRange]Export{},
	}
}

// An ID identifies an export among the local ranks.
type ID struct {
	Owner  int // a local rank
	Number int // below MaxExports
}

// A bit is a flag in shared memory.
type bit struct {
	word *uint64
	mask uint64
}

func (b bit) isSet() bool { return atomic.LoadUint64(b.word)&b.mask != 0 }
func (b bit) set()        { atomic.OrUint64(b.word, b.mask) }
func (b bit) clear()      { atomic.AndUint64(b.word, ^b.mask) }

// bit returns the bit of local rank i for id.
func (t *Table) bit(i int, id ID) bit {
	n := id.Owner*MaxExports + id.Number
	return bit{&t.Bits[i][n/64], 1 << (n % 64)}
}

// Valid reports whether the owner of id has not withdrawn it.
func (t *Table) Valid(id ID) bool { return t.bit(id.Owner, id).isSet() }

// An Export is device memory that peers may map, or the reason why they cannot.
type Export struct {
	ID     ID
	Handle []byte
	Err    error
}

type addressRange struct {
	address uintptr
	length  int
}

// Export returns the export of m, creating it on first use. m must not be freed before it is withdrawn.
func (t *Table) Export(d reduce.Device, m mem.Memory) Export {
	t.exportsMu.Lock()
	defer t.exportsMu.Unlock()

	key := addressRange{m.Address(), m.Len()}
	e, ok := t.exports[key]
	if ok {
		return e
	}

	e.ID.Owner = t.localRank
	for t.InUse(e.ID) {
		e.ID.Number++
		if e.ID.Number == MaxExports {
			return Export{Err: fmt.Errorf("%d buffers are shared already", MaxExports)}
		}
	}

	e.Handle, e.Err = d.Export(m)
	if e.Err == nil {
		t.bit(t.localRank, e.ID).set()
	}
	t.exports[key] = e
	return e
}

// InUse reports whether id, an export of this rank, is valid or a live peer may have it mapped.
func (t *Table) InUse(id ID) bool { return t.userOf(id) >= 0 }

// userOf returns a live local rank whose bit for id is set, or -1.
func (t *Table) userOf(id ID) int {
	for i := range t.Ranks {
		if t.bit(i, id).isSet() && (i == t.localRank || !t.Exited(i)) {
			return i
		}
	}
	return -1
}

// Unexport withdraws the export of m, if there is one, and forgets it. It may be called from any
// goroutine, also during an operation that does not use m.
func (t *Table) Unexport(m mem.Memory) error {
	key := addressRange{m.Address(), m.Len()}
	t.exportsMu.Lock()
	e, ok := t.exports[key]
	delete(t.exports, key)
	t.exportsMu.Unlock()

	if !ok || e.Err != nil {
		return nil
	}
	return t.Withdraw(e.ID)
}

// Withdraw invalidates exports of this rank, and waits until its peers have unmapped them. It fails if a peer
// does not respond within Timeout.
//
// The exports stay in the table, so that a later Unexport of the same memory also waits for the peers. A caller
// other than Unexport must not export anything afterward.
func (t *Table) Withdraw(ids ...ID) error {
	for _, id := range ids {
		t.bit(t.localRank, id).clear()
	}

	var waited time.Duration
	for _, id := range ids {
		for {
			// If Unexport is the caller, another goroutine may meanwhile reuse the number for a new export. Export
			// reuses a number only after all peers have unmapped it, so that also ends the wait.
			user := t.userOf(id)
			reused := user == t.localRank || t.Valid(id)
			if user < 0 || reused {
				break
			}
			if t.unresponsive.Load() || waited > t.Timeout {
				t.unresponsive.Store(t.revoked.Load()) // after an abort, wait only once
				return fmt.Errorf("rank %d of the group does not respond and still has this rank's GPU memory mapped; "+
					"do not free registered buffers until its process exits", t.Ranks[user])
			}
			waited += t.pauseFor(user)
		}
	}
	return nil
}

// pauseFor sleeps between two checks of local rank i, and returns the time that counts against Timeout.
func (t *Table) pauseFor(i int) time.Duration {
	const longPause = 50 * time.Millisecond
	if t.Held != nil && t.Held(t.Ranks[i]) {
		time.Sleep(longPause)
		return 0
	}

	start := time.Now()
	time.Sleep(extension.SpinDuration / 10)
	return min(time.Since(start), longPause)
}

// Abort closes this rank's mappings after a failure. No device work may be pending on them.
func (t *Table) Abort() {
	t.closeImports()
	t.revoked.Store(true)
}

// Close closes all mappings in both directions and frees the areas. No device work may be pending on them. If a peer
// does not respond, the exports that are still InUse must not be freed, so such areas leak.
func (t *Table) Close() error {
	t.closeImports() // first, because the peers may be waiting for this

	var ids []ID
	t.exportsMu.Lock()
	for _, e := range t.exports {
		if e.Err == nil {
			ids = append(ids, e.ID)
		}
	}
	t.exportsMu.Unlock()
	err := errors.Join(t.Withdraw(ids...), t.imports.err)

	for key, a := range t.areas {
		if a != nil && !t.InUse(a.Export.ID) {
			err = errors.Join(err, key.device.Free(a.memory))
		}
	}
	clear(t.areas)
	return err
}
