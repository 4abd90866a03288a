package rendezvous

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"
)

const (
	// Bytes of changes retained for watchers that fall behind. A small job needs few, because its
	// snapshots are cheap.
	minHistory      = 256 << 10
	historyPerLease = 16 << 10
	maxHistory      = 4 << 20

	maxLeases = 1 << 16
	maxKeys   = 1 << 18
)

var errShutdown = fmt.Errorf("%w: its server shut down", ErrLost)

// table holds the data of a Memory store or a Server. Callers validate the arguments.
type table struct {
	closed chan struct{}

	mu          sync.Mutex
	revision    int64
	entries     []*entry // sorted by key
	size        int      // bytes of all keys and values
	leases      map[LeaseID]*lease
	feeds       map[string]*feed // by prefix
	history     []*entry         // includes all changes after the revision compacted
	historySize int
	compacted   int64
}

// entry is an immutable version of a key, or its deletion.
type entry struct {
	KeyValue
	deleted bool
}

func (e *entry) size() int { return len(e.Key) + len(e.Value) }

// footprint approximates the memory that e occupies.
func (e *entry) footprint() int { return e.size() + 80 }

// Stats describes the contents of a store.
type Stats struct {
	Keys    int
	Bytes   int // total length of keys and values
	Leases  int
	Clients int // connections to a Server
}

func newTable() *table {
	return &table{closed: make(chan struct{}), revision: 1, leases: make(map[LeaseID]*lease), feeds: make(map[string]*feed)}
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
	if !isDone(t.closed) {
		close(t.closed)
	}
	for id, l := range t.leases {
		l.timer.Stop()
		delete(t.leases, id)
		l.holder.leaseEnded(id)
	}
}

// span returns the range of entries for a key or a prefix. The caller holds mu.
func (t *table) span(key string, isPrefix bool) (from, to int) {
	from = sort.Search(len(t.entries), func(i int) bool { return t.entries[i].Key >= key })
	rest := t.entries[from:]
	return from, from + sort.Search(len(rest), func(i int) bool {
		return rest[i].Key != key && !(isPrefix && strings.HasPrefix(rest[i].Key, key))
	})
}

// read returns a snapshot of a key or a prefix.
func (t *table) read(key string, isPrefix bool) batch {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.snapshot(key, isPrefix)
}

func (t *table) snapshot(key string, isPrefix bool) batch {
	from, to := t.span(key, isPrefix)
	return batch{entries: slices.Clone(t.entries[from:to]), revision: t.revision, snapshot: true}
}

// txn implements Store.Txn for a client in the given namespace. The table retains the values.
func (t *table) txn(namespace string, conds []Cond, ops []Op) (bool, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if isDone(t.closed) {
		return false, errShutdown
	}
	for _, c := range conds {
		from, to := t.span(namespace+c.Key, false)
		if from == to && c.Revision != 0 || from < to && t.entries[from].Revision != c.Revision {
			return false, nil
		}
	}
	size, keys := t.size, len(t.entries)
	for i, o := range ops {
		if o.Kind == OpPut {
			if o.Lease != 0 && t.findLease(namespace, o.Lease) == nil {
				return false, ErrLeaseExpired
			}
			size, keys = size+len(namespace)+len(o.Key)+len(o.Value), keys+1
		}
		from, to := t.span(namespace+o.Key, o.Kind == OpDeletePrefix)
		for _, e := range t.entries[from:to] {
			if !slices.ContainsFunc(ops[:i], func(earlier Op) bool { return earlier.covers(e.Key[len(namespace):]) }) {
				size, keys = size-e.size(), keys-1
			}
		}
	}
	if size > MaxStored || keys > maxKeys {
		return false, fmt.Errorf("%w: %d of %d bytes and %d of %d keys are in use", ErrTooLarge, t.size, MaxStored, len(t.entries), maxKeys)
	}
	t.revision++
	for _, o := range ops {
		o.Key = namespace + o.Key
		t.apply(o)
	}
	return true, nil
}

// apply executes o at the current revision. The caller holds mu.
func (t *table) apply(o Op) {
	from, to := t.span(o.Key, o.Kind == OpDeletePrefix)
	for _, e := range t.entries[from:to] {
		t.size -= e.size()
		if l := t.leases[e.Lease]; l != nil {
			delete(l.keys, e.Key)
		}
		if o.Kind != OpPut {
			t.publish(&entry{KeyValue{Key: e.Key, Revision: t.revision}, true})
		}
	}
	if o.Kind != OpPut {
		t.entries = slices.Delete(t.entries, from, to)
		return
	}
	e := &entry{KeyValue: KeyValue{o.Key, o.Value, t.revision, o.Lease}}
	t.entries = slices.Replace(t.entries, from, to, e)
	t.size += e.size()
	if o.Lease != 0 {
		t.leases[o.Lease].keys[o.Key] = true
	}
	t.publish(e)
}

// feed is shared by the watchers of a prefix, so that a write does not have to visit each of them.
type feed struct {
	watchers int
	next     *wakeup
}

// wakeup signals the next change under a prefix.
type wakeup struct {
	done     chan struct{}
	revision int64 // of the change; set before done is closed
}

// publish records a change and wakes its watchers. The caller holds mu.
func (t *table) publish(e *entry) {
	t.history = append(t.history, e)
	limit := min(minHistory+historyPerLease*len(t.leases), maxHistory)
	for t.historySize += e.footprint(); t.historySize > limit; t.history = t.history[1:] {
		t.historySize -= t.history[0].footprint()
		t.compacted, t.history[0] = t.history[0].Revision, nil
	}
	for n := range len(e.Key) + 1 {
		if f := t.feeds[e.Key[:n]]; f != nil && f.next != nil {
			f.next.revision = e.Revision
			close(f.next.done)
			f.next = nil
		}
	}
}

// watch passes the changes after a revision to send, with the number of watchers of prefix. If after
// is 0 or too old, it sends a snapshot instead. It returns when send returns false, ctx is done, or
// the table is closed and all changes have been sent.
func (t *table) watch(ctx context.Context, prefix string, after int64, send func(b batch, watchers int) bool) {
	t.mu.Lock()
	f := t.feeds[prefix]
	if f == nil {
		f = new(feed)
		t.feeds[prefix] = f
	}
	f.watchers++
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if f.watchers--; f.watchers == 0 {
			delete(t.feeds, prefix)
		}
	}()
	for ctx.Err() == nil {
		t.mu.Lock()
		if f.next == nil {
			f.next = &wakeup{done: make(chan struct{})}
		}
		b, next, watchers := t.changes(prefix, after), f.next, f.watchers
		t.mu.Unlock()
		if (b.snapshot || len(b.entries) > 0) && !send(b, watchers) {
			return
		}
		select {
		case <-next.done:
		case <-t.closed:
		case <-ctx.Done():
		}
		if !isDone(next.done) {
			return
		}
		after = next.revision - 1
	}
}

// changes returns the next batch for a watcher. The caller holds mu.
func (t *table) changes(prefix string, after int64) batch {
	if after == 0 || after < t.compacted {
		return t.snapshot(prefix, true)
	}
	b := batch{revision: t.revision}
	for _, e := range t.history[sort.Search(len(t.history), func(i int) bool { return t.history[i].Revision > after }):] {
		if strings.HasPrefix(e.Key, prefix) {
			b.entries = append(b.entries, e)
		}
	}
	return b
}

// batch is a snapshot at a revision, or a sequence of changes up to it.
type batch struct {
	entries  []*entry
	revision int64
	snapshot bool
}

// value returns the result of a Get.
func (b batch) value(key string) KeyValue {
	if len(b.entries) == 0 {
		return KeyValue{Key: key}
	}
	return b.entries[0].KeyValue
}

func (b batch) update() Update {
	u := Update{Snapshot: b.snapshot}
	for _, e := range b.entries {
		if e.deleted {
			u.Deleted = append(u.Deleted, e.Key)
		} else {
			u.Put = append(u.Put, e.KeyValue)
		}
	}
	return u
}

// deliver yields b in as few updates as possible and reports whether the caller wants more. A
// transaction that repeats a key starts a new update.
func (b batch) deliver(yield func(Update, error) bool) bool {
	if b.snapshot {
		return yield(b.update(), nil)
	}
	latest := make(map[string]int, len(b.entries))
	start, txn := 0, 0 // first entries of the current update and transaction
	for i, e := range b.entries {
		if e.Revision != b.entries[txn].Revision {
			txn = i
		}
		if j, seen := latest[e.Key]; seen && j >= start {
			if !yield(batch{entries: b.entries[start:txn]}.update(), nil) {
				return false
			}
			start = txn
		}
		latest[e.Key] = i
	}
	return yield(batch{entries: b.entries[start:]}.update(), nil)
}

// holder is the client that renews a lease. Its methods run with the table locked.
type holder interface {
	// overdue reports whether a lease that was not renewed for its TTL should end.
	overdue(ttl time.Duration) bool
	leaseEnded(LeaseID)
}

// leaseSteps is the number of timer periods per TTL. A period that ends late does not count,
// because this process was suspended or starved and may have unread renewals.
const leaseSteps = 3

type lease struct {
	namespace string
	ttl       time.Duration
	keys      map[string]bool
	holder    holder
	timer     *time.Timer
	due       time.Time // of the timer
	steps     int       // since the last renewal
}

func (l *lease) schedule(steps int) {
	l.steps, l.due = steps, time.Now().Add(l.ttl/leaseSteps)
	l.timer.Reset(l.ttl / leaseSteps)
}

// findLease returns a live lease, or nil. The caller holds mu.
func (t *table) findLease(namespace string, id LeaseID) *lease {
	if l := t.leases[id]; l != nil && l.namespace == namespace {
		return l
	}
	return nil
}

// grant creates a lease unless it exists.
func (t *table) grant(namespace string, id LeaseID, ttl time.Duration, h holder) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case isDone(t.closed):
		return errShutdown
	case t.leases[id] != nil:
		return nil
	case len(t.leases) >= maxLeases:
		return fmt.Errorf("%w: all %d leases are in use", ErrTooLarge, maxLeases)
	}
	l := &lease{namespace: namespace, ttl: max(ttl, minTTL), keys: make(map[string]bool), holder: h}
	l.timer = time.AfterFunc(l.ttl, func() { t.withLease(namespace, id, t.age) })
	l.schedule(0)
	t.leases[id] = l
	return nil
}

// withLease calls do with the table locked if the lease exists, and reports whether it does.
func (t *table) withLease(namespace string, id LeaseID, do func(LeaseID, *lease)) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.findLease(namespace, id)
	if l != nil {
		do(id, l)
	}
	return l != nil
}

// eachLease calls do for every lease, with the table locked.
func (t *table) eachLease(do func(LeaseID, *lease)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, l := range t.leases {
		do(id, l)
	}
}

// age handles the end of a timer period. The caller holds mu.
func (t *table) age(id LeaseID, l *lease) {
	switch late := time.Since(l.due); {
	case late < 0: // renewed since the timer fired
	case late > l.ttl/leaseSteps/4+minTTL:
		l.schedule(l.steps)
	case l.steps+1 < leaseSteps || !l.holder.overdue(l.ttl):
		l.schedule(l.steps + 1)
	default:
		t.revoke(id, l)
	}
}

// revoke ends a lease and deletes its keys atomically. The caller holds mu.
func (t *table) revoke(id LeaseID, l *lease) {
	l.timer.Stop()
	t.revision++
	for key := range l.keys {
		t.apply(Delete(key))
	}
	delete(t.leases, id)
	l.holder.leaseEnded(id)
}

func isDone(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
