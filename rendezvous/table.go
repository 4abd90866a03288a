package rendezvous

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// table holds the data of a Memory store or a Server. Stored values are immutable and shared, so
// callers must not modify them.
type table struct {
	mu      sync.Mutex
	closed  bool
	entries map[string]entry
	size    int                 // bytes of all keys and values
	logs    map[string]int      // next candidate index of each log
	watches map[string][]*watch // by key or prefix
	latest  *watch              // caches the result of the last completed Collect
}

// entry is the value of a key.
type entry struct {
	value []byte
	owner *owner // nil for a permanent key
}

// owner is the table's per-client state, guarded by the table's lock.
type owner struct {
	closed bool
	keys   map[string]bool // ephemeral keys
	log    string          // log for the disconnect event; "" if there is none
	value  []byte
}

func newTable() *table {
	return &table{entries: make(map[string]entry), logs: make(map[string]int), watches: make(map[string][]*watch)}
}

// put stores a key, which is ephemeral if o is not nil. The table retains value.
func (t *table) put(key string, value []byte, o *owner) ([]byte, error) {
	if err := checkPut(key, value); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || o != nil && o.closed {
		return nil, ErrClosed
	}
	if e, exists := t.entries[key]; exists {
		return e.value, nil
	}
	return value, t.set(key, value, o)
}

// set stores a new key and notifies its watches. The caller holds mu.
func (t *table) set(key string, value []byte, o *owner) error {
	if t.size+len(key)+len(value) > MaxStored {
		return fmt.Errorf("%w: %d of %d bytes are in use", ErrTooLarge, t.size, MaxStored)
	}
	t.size += len(key) + len(value)
	t.entries[key] = entry{value, o}
	if o != nil {
		if o.keys == nil {
			o.keys = make(map[string]bool)
		}
		o.keys[key] = true
	}
	t.keyAdded(key)
	return nil
}

// release implements Store.Release.
func (t *table) release(key string, o *owner) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if o.keys[key] && !t.closed {
		t.remove(key, o)
	}
}

// remove deletes an ephemeral key owned by o. The caller holds mu.
func (t *table) remove(key string, o *owner) {
	t.size -= len(key) + len(t.entries[key].value)
	delete(t.entries, key)
	delete(o.keys, key)
	t.keyRemoved(key)
}

// append implements Store.Append.
func (t *table) append(log string, value []byte) (int, error) {
	if err := checkAppend(log, value); err != nil {
		return 0, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return 0, ErrClosed
	}
	return t.add(log, value)
}

// add stores value at the next free index of log. The caller holds mu.
func (t *table) add(log string, value []byte) (int, error) {
	for i := t.logs[log]; ; i++ {
		key := log + "/" + strconv.Itoa(i)
		if _, exists := t.entries[key]; !exists { // Put may have used this index
			t.logs[log] = i + 1
			return i, t.set(key, value, nil)
		}
	}
}

// onDisconnect implements Store.OnDisconnect.
func (t *table) onDisconnect(o *owner, log string, value []byte) error {
	if err := checkDisconnect(log, value); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || o.closed {
		return ErrClosed
	}
	o.log, o.value = log, value
	return nil
}

// disconnect atomically appends o's disconnect event and deletes its ephemeral keys. An empty
// reason means a graceful close, which generates no event.
func (t *table) disconnect(o *owner, reason disconnectReason) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || o.closed {
		return
	}
	o.closed = true
	if reason != "" && o.log != "" {
		_, _ = t.add(o.log, disconnectEntry(o.value, reason)) // dropped if the store is full
	}
	for key := range o.keys {
		t.remove(key, o)
	}
}

// list implements Store.List.
func (t *table) list(prefix string) ([]string, error) {
	if err := checkPrefix(prefix); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return nil, ErrClosed
	}
	keys := []string{}
	for key := range t.entries {
		if strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys, nil
}

// close fails all blocked calls with ErrClosed.
func (t *table) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	for _, watches := range t.watches {
		for _, w := range watches {
			w.notify(ErrClosed)
		}
	}
	clear(t.watches)
}

// clone copies b. Unlike bytes.Clone, it never returns nil.
func clone(b []byte) []byte {
	return append([]byte{}, b...)
}
