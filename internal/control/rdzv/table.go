package rdzv

import (
	"fmt"
	"slices"
	"sort"
	"strings"
	"sync"
)

// maxKeys limits the number of keys in a table. MaxStored limits their size.
const maxKeys = 1 << 18

// firstRevision is that of an empty table. 0 stands for an absent key and for a new watch.
const firstRevision = 1

var errShutdown = fmt.Errorf("%w: its server shut down", ErrLost)

// table holds the data of a Memory store or a Server. Callers validate the arguments.
//
// Each transaction, and the end of each lease, advances the revision by one. All keys that it changes
// carry that revision.
//
// A namespace is a key prefix that separates the jobs of a Server with AnyJob. Otherwise it is empty.
// The stored keys include it.
type table struct {
	closed  chan struct{}
	journal *journal // nil unless the table has a Storage

	mu       sync.Mutex
	revision int64
	entries  []*entry // sorted by key
	size     int      // bytes of all keys and values
	leases   map[LeaseID]*lease

	feeds       map[string]*feed // by watched prefix
	history     []*entry         // recent changes, oldest first
	historySize int              // total footprint of history
	compacted   int64            // history includes all changes after this revision
}

// entry is a version of a key, or its deletion. It is immutable, so it may be read without the lock.
type entry struct {
	KeyValue
	deleted bool
}

// entryOverhead approximates the bytes that an entry occupies apart from its key and value.
const entryOverhead = 80

func (e *entry) size() int { return len(e.Key) + len(e.Value) }

// footprint approximates the memory that e occupies.
func (e *entry) footprint() int { return e.size() + entryOverhead }

// Stats describes the contents of a store.
type Stats struct {
	Keys    int
	Bytes   int // total length of keys and values
	Leases  int
	Clients int // connections to a Server
}

func newTable() *table {
	return &table{
		closed:   make(chan struct{}),
		revision: firstRevision,
		leases:   make(map[LeaseID]*lease),
		feeds:    make(map[string]*feed),
	}
}

func (t *table) stats() Stats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return Stats{Keys: len(t.entries), Bytes: t.size, Leases: len(t.leases)}
}

// close freezes the table. It does not delete leased keys, which watchers would take for failures.
func (t *table) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeLocked()
}

func (t *table) closeLocked() {
	if !isDone(t.closed) {
		close(t.closed)
	}
	for id, l := range t.leases {
		l.timer.Stop()
		delete(t.leases, id)
		l.holder.leaseEnded(id)
	}
}

// read returns a snapshot of a key or a prefix.
func (t *table) read(key string, isPrefix bool) batch {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.snapshot(key, isPrefix)
}

// snapshot is like read, but the caller holds mu.
func (t *table) snapshot(key string, isPrefix bool) batch {
	from, to := t.span(key, isPrefix)
	return batch{entries: slices.Clone(t.entries[from:to]), revision: t.revision, snapshot: true}
}

// span returns the range of entries for a key or a prefix. If the range is empty, it is located where
// key would be inserted. The caller holds mu.
func (t *table) span(key string, isPrefix bool) (from, to int) {
	from = sort.Search(len(t.entries), func(i int) bool { return t.entries[i].Key >= key })

	// In sorted order, the matching keys come first among those that are not less than key.
	rest := t.entries[from:]
	count := sort.Search(len(rest), func(i int) bool {
		if isPrefix {
			return !strings.HasPrefix(rest[i].Key, key)
		}
		return rest[i].Key != key
	})
	return from, from + count
}

// txn implements Store.Txn for a client in the given namespace. The table retains the values.
func (t *table) txn(namespace string, conds []Cond, ops []Op) (bool, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// All checks precede the first write, so that a transaction never has to be undone.
	if isDone(t.closed) {
		return false, errShutdown
	}
	if err := t.journal.failure(); err != nil {
		return false, err
	}
	for _, c := range conds {
		if t.revisionOf(namespace+c.Key) != c.Revision {
			return false, nil
		}
	}
	for _, o := range ops {
		needsLease := o.Kind == OpPut && o.Lease != 0
		if needsLease && t.findLease(namespace, o.Lease) == nil {
			return false, ErrLeaseExpired
		}
	}
	if size, keys := t.usageAfter(namespace, ops); size > MaxStored || keys > maxKeys {
		return false, fmt.Errorf("%w: %d of %d bytes and %d of %d keys are in use",
			ErrTooLarge, t.size, MaxStored, len(t.entries), maxKeys)
	}

	t.advance()
	for _, o := range ops {
		key := namespace + o.Key
		if o.Kind == OpPut {
			t.put(key, o.Value, o.Lease)
		} else {
			t.remove(key, o.Kind == OpDeletePrefix)
		}
	}
	return true, nil
}

// advance starts a new revision. The caller holds mu.
func (t *table) advance() {
	t.revision++
	t.journal.record(revisionRecord, appendNumber(nil, t.revision))
}

// revisionOf returns the revision of the last write to key, or 0 if the key does not exist. The
// caller holds mu.
func (t *table) revisionOf(key string) int64 {
	from, to := t.span(key, false)
	if from == to {
		return 0
	}
	return t.entries[from].Revision
}

// usageAfter returns the bytes and keys that the table would hold after ops. The caller holds mu.
func (t *table) usageAfter(namespace string, ops []Op) (size, keys int) {
	size = t.size
	keys = len(t.entries)
	for i, o := range ops {
		if o.Kind == OpPut {
			size += len(namespace) + len(o.Key) + len(o.Value)
			keys++
		}

		// Subtract the entries that o replaces or deletes. Deletions may overlap, so skip those
		// that an earlier operation has accounted for.
		from, to := t.span(namespace+o.Key, o.Kind == OpDeletePrefix)
		for _, e := range t.entries[from:to] {
			if !anyCovers(ops[:i], e.Key[len(namespace):]) {
				size -= e.size()
				keys--
			}
		}
	}
	return size, keys
}

// put creates or replaces key at the current revision. The lease must be 0 or live. The caller holds
// mu.
func (t *table) put(key string, value []byte, id LeaseID) {
	from, to := t.span(key, false)
	if from < to {
		t.release(t.entries[from])
	}

	e := &entry{KeyValue: KeyValue{Key: key, Value: value, Revision: t.revision, Lease: id}}
	t.entries = slices.Replace(t.entries, from, to, e)
	t.size += e.size()
	if id != 0 {
		t.leases[id].keys[key] = true
	}
	t.publish(e)
}

// remove deletes a key or a prefix at the current revision. The caller holds mu.
func (t *table) remove(key string, isPrefix bool) {
	from, to := t.span(key, isPrefix)
	for _, e := range t.entries[from:to] {
		t.release(e)
		t.publish(&entry{KeyValue: KeyValue{Key: e.Key, Revision: t.revision}, deleted: true})
	}
	t.entries = slices.Delete(t.entries, from, to)
}

// release takes an entry that is being replaced or deleted out of the table's size and out of its
// lease. The caller holds mu.
func (t *table) release(e *entry) {
	t.size -= e.size()
	if l := t.leases[e.Lease]; l != nil {
		delete(l.keys, e.Key)
	}
}

// isDone reports whether c, on which nothing is ever sent, is closed.
func isDone(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
