package rdzv

import (
	"context"
	"sort"
	"strings"
)

// These constants give the size in bytes of the history, the recent changes that a table keeps for watchers
// that fall behind. A watcher that falls further behind gets a snapshot. Snapshots are cheap in a small job,
// so the history grows with the number of leases, which indicates the size of the job.
const (
	minHistory      = 256 << 10
	historyPerLease = 16 << 10
	maxHistory      = 4 << 20
)

// feed is shared by the watchers of a prefix, so that a write does not have to visit each of them.
// The table's lock guards it.
type feed struct {
	watchers int
	next     *wakeup // nil from a change until a watcher has collected it
}

// wakeup signals the next change under a prefix.
type wakeup struct {
	done     chan struct{}
	revision int64 // of the change; set before done is closed
}

// publish records a change and wakes its watchers. The caller holds mu.
func (t *table) publish(e *entry) {
	if t.journal != nil {
		t.journal.record(keyRecordPrefix+e.Key, e.record())
	}
	t.history = append(t.history, e)
	t.historySize += e.footprint()
	t.compact()

	for length := range len(e.Key) + 1 {
		prefix := e.Key[:length]
		if f := t.feeds[prefix]; f != nil && f.next != nil {
			f.next.revision = e.Revision
			close(f.next.done)
			f.next = nil
		}
	}
}

// compact discards the oldest changes until the history is within its limit. The caller holds mu.
func (t *table) compact() {
	limit := min(minHistory+historyPerLease*len(t.leases), maxHistory)
	for t.historySize > limit {
		oldest := t.history[0]
		t.historySize -= oldest.footprint()
		t.compacted = oldest.Revision
		t.history[0] = nil // for the garbage collector
		t.history = t.history[1:]
	}
}

// watch passes the changes after a revision to send, with the number of watchers of prefix. If after
// is 0 or too old, it sends a snapshot instead. It returns when send returns false, ctx is done, or
// the table is closed and all changes have been sent.
//
//	start --> collect -----------> send -----------> wait
//	          (holds mu)           (no lock)          | |
//	             ^                                    | +--> return: closed or canceled
//	             +------ a change under prefix -------+
//
// Writers never wait for a watcher, and a watcher has no queue of its own: it collects from the
// shared history, and gets a snapshot if the history has moved on while it was sending.
func (t *table) watch(ctx context.Context, prefix string, after int64, send func(b batch, watchers int) bool) {
	f := t.subscribe(prefix)
	defer t.unsubscribe(prefix, f)

	for ctx.Err() == nil {
		// Take the changes and the wakeup in one critical section, so that no change falls
		// between them.
		t.mu.Lock()
		if f.next == nil {
			f.next = &wakeup{done: make(chan struct{})}
		}
		next := f.next
		watchers := f.watchers
		b := t.changes(prefix, after)
		t.mu.Unlock()

		if b.snapshot || len(b.entries) > 0 {
			if more := send(b, watchers); !more {
				return
			}
		}

		select {
		case <-next.done:
		case <-t.closed:
		case <-ctx.Done():
		}
		if !isDone(next.done) { // a change that preceded the close must still be sent
			return
		}

		// Nothing under prefix changed between b and the wakeup, so the watcher can skip those revisions.
		// Otherwise, many writes to other keys could drop its last revision from the history, and it would get a
		// needless snapshot.
		after = next.revision - 1
	}
}

// subscribe adds a watcher to the feed of prefix.
func (t *table) subscribe(prefix string) *feed {
	t.mu.Lock()
	defer t.mu.Unlock()

	f := t.feeds[prefix]
	if f == nil {
		f = new(feed)
		t.feeds[prefix] = f
	}
	f.watchers++
	return f
}

func (t *table) unsubscribe(prefix string, f *feed) {
	t.mu.Lock()
	defer t.mu.Unlock()

	f.watchers--
	if f.watchers == 0 {
		delete(t.feeds, prefix)
	}
}

// changes returns the next batch for a watcher. The caller holds mu.
func (t *table) changes(prefix string, after int64) batch {
	if after == 0 || after < t.compacted {
		return t.snapshot(prefix, true)
	}

	first := sort.Search(len(t.history), func(i int) bool { return t.history[i].Revision > after })
	b := batch{revision: t.revision}
	for _, e := range t.history[first:] {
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

// update converts a batch that mentions each key at most once.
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

// deliver yields b in as few updates as possible and reports whether the caller wants more.
//
// An update consists of whole transactions and mentions each key at most once. A transaction that
// repeats a key therefore starts a new update: {a, b}, {c}, {d, a} becomes {a, b, c}, {d, a}.
func (b batch) deliver(yield func(Update, error) bool) bool {
	if b.snapshot {
		return yield(b.update(), nil)
	}

	// These are indexes into b.entries.
	var (
		updateStart int
		txnStart    int
		lastMention = make(map[string]int, len(b.entries))
	)
	for i, e := range b.entries {
		if e.Revision != b.entries[txnStart].Revision {
			txnStart = i
		}
		if previous, seen := lastMention[e.Key]; seen && previous >= updateStart {
			finished := batch{entries: b.entries[updateStart:txnStart]}
			if !yield(finished.update(), nil) {
				return false
			}
			updateStart = txnStart
		}
		lastMention[e.Key] = i
	}

	rest := batch{entries: b.entries[updateStart:]}
	return yield(rest.update(), nil)
}
