package rendezvous

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A watch waits for one key (Get) or for n numbered keys (Collect). Identical requests share a
// watch and its result.
type watch struct {
	name    string // key or prefix
	n       int    // 0 for a single key
	missing int    // number of keys that do not exist yet
	waiters map[*waiter]bool
	result  *watchResult // set once all keys exist
}

// watchResult holds the values of a completed watch. Only pack modifies it.
type watchResult struct {
	values [][]byte
	packed []byte
}

// waiter is one blocked call. Unless it is canceled, its callback runs exactly once with the table
// locked, so the callback must not block or use the table.
type waiter struct {
	watch    *watch
	callback func(*watchResult, error)
}

// wait registers callback for the key name (n == 0) or for n keys with that prefix. If they already
// exist or the table is closed, it invokes callback immediately and returns nil.
func (t *table) wait(name string, n int, callback func(*watchResult, error)) *waiter {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		callback(nil, ErrClosed)
		return nil
	}
	w := t.watch(name, n)
	if w.missing == 0 {
		callback(t.resolve(w), nil)
		return nil
	}
	wt := &waiter{w, callback}
	w.waiters[wt] = true
	return wt
}

// watch finds or creates a watch. The caller holds mu.
func (t *table) watch(name string, n int) *watch {
	if w := t.latest; w != nil && w.name == name && w.n == n {
		return w
	}
	for _, w := range t.watches[name] {
		if w.n == n {
			return w
		}
	}
	w := &watch{name: name, n: n, waiters: make(map[*waiter]bool)}
	for _, key := range w.keys() {
		if _, exists := t.entries[key]; !exists {
			w.missing++
		}
	}
	if w.missing > 0 {
		t.watches[name] = append(t.watches[name], w)
	}
	return w
}

// keys returns the watched keys.
func (w *watch) keys() []string {
	if w.n == 0 {
		return []string{w.name}
	}
	keys := make([]string, w.n)
	for i := range keys {
		keys[i] = w.name + strconv.Itoa(i)
	}
	return keys
}

// resolve returns the result of a watch whose keys all exist. The caller holds mu.
func (t *table) resolve(w *watch) *watchResult {
	if w.result != nil {
		return w.result
	}
	w.result = new(watchResult)
	for _, key := range w.keys() {
		w.result.values = append(w.result.values, t.entries[key].value)
	}
	if w.n > 0 {
		t.latest = w
	}
	return w.result
}

// cancel unregisters wt, which may be nil or already complete.
func (t *table) cancel(wt *waiter) {
	if wt == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(wt.watch.waiters, wt)
	if len(wt.watch.waiters) == 0 {
		t.removeWatch(wt.watch)
	}
}

// removeWatch unregisters a watch that has no waiters. The caller holds mu.
func (t *table) removeWatch(w *watch) {
	rest := slices.DeleteFunc(t.watches[w.name], func(o *watch) bool { return o == w })
	if len(rest) == 0 {
		delete(t.watches, w.name)
	} else {
		t.watches[w.name] = rest
	}
}

// notify completes all waiters.
func (w *watch) notify(err error) {
	for wt := range w.waiters {
		wt.callback(w.result, err)
	}
	clear(w.waiters)
}

// keyAdded updates the watches on a new key and completes those that are satisfied. The caller
// holds mu.
func (t *table) keyAdded(key string) {
	for _, w := range t.watchesFor(key) {
		if w.missing--; w.missing == 0 {
			t.resolve(w)
			w.notify(nil)
			t.removeWatch(w)
		}
	}
}

// keyRemoved updates the watches and the cached result for a deleted key. The caller holds mu.
func (t *table) keyRemoved(key string) {
	for _, w := range t.watchesFor(key) {
		w.missing++
	}
	if t.latest != nil && t.latest.has(key) {
		t.latest = nil
	}
}

// watchesFor returns the pending watches that include key.
func (t *table) watchesFor(key string) []*watch {
	var found []*watch
	for i := len(key); i >= 0 && len(key)-i <= numberSize; i-- {
		for _, w := range t.watches[key[:i]] {
			if w.has(key) {
				found = append(found, w)
			}
		}
		if i > 0 && (key[i-1] < '0' || key[i-1] > '9') {
			break // only digits can follow a Collect prefix
		}
	}
	return found
}

// has reports whether w includes key.
func (w *watch) has(key string) bool {
	if w.n == 0 {
		return key == w.name
	}
	text, ok := strings.CutPrefix(key, w.name)
	number, err := strconv.Atoi(text)
	return ok && err == nil && number >= 0 && number < w.n && text == strconv.Itoa(number)
}

// await is the blocking form of wait. It returns early if ctx is done or end is closed.
func (t *table) await(ctx context.Context, end <-chan struct{}, name string, n int) ([][]byte, error) {
	type answer struct {
		found *watchResult
		err   error
	}
	answered := make(chan answer, 1)
	wt := t.wait(name, n, func(r *watchResult, err error) { answered <- answer{r, err} })
	var err error
	select {
	case a := <-answered:
		return a.found.copies(), a.err
	case <-end:
		err = ErrClosed
	case <-ctx.Done():
		err = fmt.Errorf("rendezvous: waiting for %q: %w", name, ctx.Err())
	}
	t.cancel(wt)
	select { // prefer a result that raced with the cancellation
	case a := <-answered:
		return a.found.copies(), a.err
	default:
		return nil, err
	}
}

// copies returns a deep copy of the values.
func (r *watchResult) copies() [][]byte {
	if r == nil {
		return nil
	}
	copies := make([][]byte, len(r.values))
	for i, value := range r.values {
		copies[i] = clone(value)
	}
	return copies
}

// pack encodes the values, each with a 4-byte length prefix, and caches the result. The caller
// holds the table's lock.
func (r *watchResult) pack() []byte {
	if r.packed == nil {
		size := 0
		for _, value := range r.values {
			size += 4 + len(value)
		}
		r.packed = make([]byte, 0, size)
		for _, value := range r.values {
			r.packed = binary.BigEndian.AppendUint32(r.packed, uint32(len(value)))
			r.packed = append(r.packed, value...)
		}
	}
	return r.packed
}

// unpack is the inverse of pack for n values, which share b's memory.
func unpack(b []byte, n int) ([][]byte, error) {
	values := make([][]byte, 0, min(n, len(b)/4))
	for len(b) >= 4 {
		size := int(binary.BigEndian.Uint32(b))
		if b = b[4:]; size > len(b) {
			return nil, fmt.Errorf("%w: invalid value length %d with %d bytes remaining", errFrame, size, len(b))
		}
		values = append(values, b[:size:size])
		b = b[size:]
	}
	if len(b) > 0 || len(values) != n {
		return nil, fmt.Errorf("%w: %d values and %d bytes, want %d values", errFrame, len(values), len(b), n)
	}
	return values, nil
}
