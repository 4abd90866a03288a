package rendezvous

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// watch is what some clients wait for: a key, or n keys that begin alike. All who
// want the same share one, and its answer.
type watch struct {
	name    string // the key, or what the keys begin with
	n       int    // 0 for a key
	missing int    // keys
	waiters map[*waiter]bool
	result  *watchResult // once nothing was missing
}

// watchResult is what a wish was for. Nobody changes it but pack.
type watchResult struct {
	values [][]byte
	packed []byte
}

// waiter is one call that waits. The table calls answer once, with its lock
// held, unless the call is cancelled before: answer must neither block nor call
// the table.
type waiter struct {
	watch    *watch
	callback func(*watchResult, error)
}

// wait asks for the key name, or for n keys that begin with it, and answers at
// once what is there.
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

// watch finds or makes a wish. The caller holds mu.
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

// keys are what w is for.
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

// resolve finds the values of a wish of which nothing is missing. The caller
// holds mu.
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

// cancel ends the waiting of one, which may be over.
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

// removeWatch drops a wish that nobody has any more. The caller holds mu.
func (t *table) removeWatch(w *watch) {
	rest := slices.DeleteFunc(t.watches[w.name], func(o *watch) bool { return o == w })
	if len(rest) == 0 {
		delete(t.watches, w.name)
	} else {
		t.watches[w.name] = rest
	}
}

// notify answers all who have the wish.
func (w *watch) notify(err error) {
	for wt := range w.waiters {
		wt.callback(w.result, err)
	}
	clear(w.waiters)
}

// keyAdded and went say that key is there now, and that it is not any more. The
// caller holds mu.
func (t *table) keyAdded(key string) {
	for _, w := range t.watchesFor(key) {
		if w.missing--; w.missing == 0 {
			t.resolve(w)
			w.notify(nil)
			t.removeWatch(w)
		}
	}
}

func (t *table) keyRemoved(key string) {
	for _, w := range t.watchesFor(key) {
		w.missing++
	}
	if t.latest != nil && t.latest.has(key) {
		t.latest = nil
	}
}

// watchesFor are the open wishes that key belongs to.
func (t *table) watchesFor(key string) []*watch {
	var found []*watch
	for i := len(key); i >= 0 && len(key)-i <= numberSize; i-- {
		for _, w := range t.watches[key[:i]] {
			if w.has(key) {
				found = append(found, w)
			}
		}
		if i > 0 && (key[i-1] < '0' || key[i-1] > '9') {
			break // a number begins behind it at the latest
		}
	}
	return found
}

// has says that key is one of those that w is for.
func (w *watch) has(key string) bool {
	if w.n == 0 {
		return key == w.name
	}
	text, ok := strings.CutPrefix(key, w.name)
	number, err := strconv.Atoi(text)
	return ok && err == nil && number >= 0 && number < w.n && text == strconv.Itoa(number)
}

// await waits for a wish until ctx or the caller's own end.
func (t *table) await(ctx context.Context, end <-chan struct{}, name string, n int) ([][]byte, error) {
	type answer struct {
		found *watchResult
		err   error
	}
	answered := make(chan answer, 1)
	wt := t.wait(name, n, func(f *watchResult, err error) { answered <- answer{f, err} })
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
	select { // what came before the end is there
	case a := <-answered:
		return a.found.copies(), a.err
	default:
		return nil, err
	}
}

// copies are f's values for somebody who may change them.
func (f *watchResult) copies() [][]byte {
	if f == nil {
		return nil
	}
	copies := make([][]byte, len(f.values))
	for i, value := range f.values {
		copies[i] = clone(value)
	}
	return copies
}

// pack lays out f's values one after the other, each behind its length(4). It
// does so once, whoever asks; the caller holds the table's lock.
func (f *watchResult) pack() []byte {
	if f.packed == nil {
		size := 0
		for _, value := range f.values {
			size += 4 + len(value)
		}
		f.packed = make([]byte, 0, size)
		for _, value := range f.values {
			f.packed = binary.BigEndian.AppendUint32(f.packed, uint32(len(value)))
			f.packed = append(f.packed, value...)
		}
	}
	return f.packed
}

// unpack is the inverse of pack for n values, which share b's memory.
func unpack(b []byte, n int) ([][]byte, error) {
	values := make([][]byte, 0, min(n, len(b)/4))
	for len(b) >= 4 {
		size := int(binary.BigEndian.Uint32(b))
		if b = b[4:]; size > len(b) {
			return nil, fmt.Errorf("%w: value of %d bytes with %d left", errFrame, size, len(b))
		}
		values = append(values, b[:size:size])
		b = b[size:]
	}
	if len(b) > 0 || len(values) != n {
		return nil, fmt.Errorf("%w: %d values and %d bytes, want %d values", errFrame, len(values), len(b), n)
	}
	return values, nil
}
