package rendezvous

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// table is the map behind the memory store and the TCP server. Values in it are
// never changed, so what it hands out may be shared, and must not be changed
// either.
type table struct {
	mu      sync.Mutex
	closed  bool
	entries map[string]entry
	size    int                 // bytes of all keys and values
	logs    map[string]int      // by name: the number that the next entry tries first
	watches map[string][]*watch // by name; see wish
	latest  *watch              // the last Collect that was fulfilled, for those who come late
}

// entry is the value of a key.
type entry struct {
	value []byte
	owner *owner // nil: for good
}

// owner is one client, as far as the table has to know it. The table's lock
// protects it.
type owner struct {
	closed bool
	keys   map[string]bool // that go with the client
	log    string          // of its will; "" without one
	value  []byte
}

func newTable() *table {
	return &table{entries: make(map[string]entry), logs: make(map[string]int), watches: make(map[string][]*watch)}
}

// put is Store.Put, or Store.Hold where h is not nil. The table keeps value.
func (t *table) put(key string, value []byte, h *owner) ([]byte, error) {
	if err := checkPut(key, value); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || h != nil && h.closed {
		return nil, ErrClosed
	}
	if e, exists := t.entries[key]; exists {
		return e.value, nil
	}
	return value, t.set(key, value, h)
}

// set stores a new key and tells those who wait for it. The caller holds mu.
func (t *table) set(key string, value []byte, h *owner) error {
	if t.size+len(key)+len(value) > MaxStored {
		return fmt.Errorf("%w: it holds %d of at most %d bytes", ErrTooLarge, t.size, MaxStored)
	}
	t.size += len(key) + len(value)
	t.entries[key] = entry{value, h}
	if h != nil {
		if h.keys == nil {
			h.keys = make(map[string]bool)
		}
		h.keys[key] = true
	}
	t.keyAdded(key)
	return nil
}

// release is Store.Release.
func (t *table) release(key string, h *owner) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if h.keys[key] && !t.closed {
		t.remove(key, h)
	}
}

// remove takes away a key that h holds. The caller holds mu.
func (t *table) remove(key string, h *owner) {
	t.size -= len(key) + len(t.entries[key].value)
	delete(t.entries, key)
	delete(h.keys, key)
	t.keyRemoved(key)
}

// append is Store.Append.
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

// add gives value the first free number of log. The caller holds mu.
func (t *table) add(log string, value []byte) (int, error) {
	for i := t.logs[log]; ; i++ {
		key := log + "/" + strconv.Itoa(i)
		if _, exists := t.entries[key]; !exists { // somebody may have put it
			t.logs[log] = i + 1
			return i, t.set(key, value, nil)
		}
	}
}

// onDisconnect is Store.Will.
func (t *table) onDisconnect(h *owner, log string, value []byte) error {
	if err := checkDisconnect(log, value); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || h.closed {
		return ErrClosed
	}
	h.log, h.value = log, value
	return nil
}

// disconnect ends h: how it ended is "" when it closed on purpose. Whoever misses one
// of its keys finds its will already there.
func (t *table) disconnect(h *owner, reason disconnectReason) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || h.closed {
		return
	}
	h.closed = true
	if reason != "" && h.log != "" {
		_, _ = t.add(h.log, disconnectEntry(h.value, reason)) // a full store has no heirs
	}
	for key := range h.keys {
		t.remove(key, h)
	}
}

// list is Store.List.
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

// close answers all who wait with ErrClosed.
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

// clone copies b and never returns nil, so that an empty value is a value.
func clone(b []byte) []byte {
	return append([]byte{}, b...)
}
