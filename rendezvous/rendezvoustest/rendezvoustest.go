// Package rendezvoustest is a conformance suite for implementations of [rendezvous.Store].
package rendezvoustest

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// Open creates an empty store for one test and returns a function that creates clients for it. The
// suite closes the clients; release other resources with t.Cleanup.
//
// Lease expiry is tested only if the clients have a Crash() method that stops them without notifying
// the store.
type Open func(t *testing.T) (newClient func() rendezvous.Store)

// testTimeout limits the duration of each test.
const testTimeout = 30 * time.Second

var tests = []struct {
	name string
	run  func(*suite)
}{
	{"PutGetDelete", putGetDelete},
	{"Conditions", conditions},
	{"ConcurrentSwaps", concurrentSwaps},
	{"ValuesAreCopies", valuesAreCopies},
	{"ListAndDeletePrefix", listAndDeletePrefix},
	{"Limits", limits},
	{"CallsHonorContext", callsHonorContext},
	{"CloseFailsCalls", closeFailsCalls},
	{"WatchInOrder", watchInOrder},
	{"WatchIsAtomic", watchIsAtomic},
	{"SlowWatcher", slowWatcher},
	{"Revoke", revoke},
	{"CloseRevokes", closeRevokes},
	{"LeaseOutlivesTTL", leaseOutlivesTTL},
	{"CrashEndsLease", crashEndsLease},
}

// Run runs each conformance test against a new store from open, and checks for goroutines leaked by
// the built-in stores.
func Run(t *testing.T, open Open) {
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Cleanup(func() { checkGoroutineLeaks(t) }) // after open's own cleanup
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()

			s := &suite{T: t, ctx: ctx, newClient: open(t)}
			defer s.closeAll()
			test.run(s)
		})
	}
}

// suite holds the state of one test.
type suite struct {
	*testing.T
	ctx       context.Context
	newClient func() rendezvous.Store
	clients   []rendezvous.Store
}

// client opens a client that is closed when the test ends.
func (s *suite) client() rendezvous.Store {
	s.Helper()
	c := s.newClient()
	if c == nil {
		s.Fatal("newClient returned nil")
	}
	s.clients = append(s.clients, c)
	return c
}

func (s *suite) closeAll() {
	for range 2 { // Close must be idempotent
		for _, c := range s.clients {
			if err := c.Close(); err != nil {
				s.Errorf("Close: %v", err)
			}
		}
	}
}

// check stops the test if err is not nil.
func (s *suite) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// equal stops the test unless got equals want. It abbreviates both, since values can be large.
func (s *suite) equal(what string, got, want any) {
	s.Helper()
	if !reflect.DeepEqual(got, want) {
		s.Fatalf("%s: got %.100v, want %.100v", what, fmt.Sprint(got), fmt.Sprint(want))
	}
}

// put writes a permanent key.
func put(key, value string) rendezvous.Op { return rendezvous.Put(key, []byte(value), 0) }

// write applies ops unconditionally.
func (s *suite) write(c rendezvous.Store, ops ...rendezvous.Op) {
	s.Helper()
	ok, err := c.Txn(s.ctx, nil, ops...)
	s.check(err)
	s.equal("unconditional Txn", ok, true)
}

func (s *suite) get(c rendezvous.Store, key string) rendezvous.KeyValue {
	s.Helper()
	kv, err := c.Get(s.ctx, key)
	s.check(err)
	return kv
}

// wantKeys checks the result of List.
func (s *suite) wantKeys(c rendezvous.Store, prefix string, want ...string) {
	s.Helper()
	all, revision, err := c.List(s.ctx, prefix)
	s.check(err)

	var keys []string
	for _, kv := range all {
		keys = append(keys, kv.Key)
		inSnapshot := 0 < kv.Revision && kv.Revision <= revision
		s.equal("key revision is within the snapshot", inSnapshot, true)
	}
	s.equal("List "+prefix, keys, want)
}

// leased creates keys under a new lease.
func (s *suite) leased(c rendezvous.Store, ttl time.Duration, keys ...string) rendezvous.Lease {
	s.Helper()
	lease, err := c.Grant(s.ctx, ttl)
	s.check(err)
	for _, key := range keys {
		s.write(c, rendezvous.Put(key, nil, lease.ID))
	}
	return lease
}

func (s *suite) awaitExpired(lease rendezvous.Lease) {
	s.Helper()
	select {
	case <-lease.Expired:
	case <-s.ctx.Done():
		s.Fatal("Lease.Expired was not closed")
	}
}

// wantError checks that err matches want. It does not stop the test, so any goroutine may call it.
func (s *suite) wantError(what string, err, want error) {
	s.Helper()
	if !errors.Is(err, want) {
		s.Errorf("%s: got %v, want %v", what, err, want)
	}
}

// watcher reads a watch one update at a time.
type watcher struct {
	suite *suite
	pull  func() (rendezvous.Update, error, bool)
	state map[string]string // values by key, after the updates read so far
}

// watch starts a watch and reads its snapshot.
func (s *suite) watch(c rendezvous.Store, prefix string) *watcher {
	pull, stop := iter.Pull2(c.Watch(s.ctx, prefix))
	s.Cleanup(stop)

	w := &watcher{suite: s, pull: pull, state: make(map[string]string)}
	first := w.next()
	s.equal("first update is a snapshot", first.Snapshot, true)
	return w
}

// next waits for an update, applies it to the state, and checks that it mentions no key twice.
func (w *watcher) next() rendezvous.Update {
	s := w.suite
	s.Helper()
	u, err, ok := w.pull()
	s.check(err)
	s.equal("watch continues", ok, true)

	if u.Snapshot {
		clear(w.state)
	}
	mentioned := make(map[string]bool)
	for _, kv := range u.Put {
		w.state[kv.Key] = string(kv.Value)
		mentioned[kv.Key] = true
	}
	for _, key := range u.Deleted {
		delete(w.state, key)
		mentioned[key] = true
	}

	s.equal("distinct keys in an update", len(mentioned), len(u.Put)+len(u.Deleted))
	return u
}

// checkGoroutineLeaks fails the test if store goroutines do not exit within testTimeout.
func checkGoroutineLeaks(t *testing.T) {
	buffer := make([]byte, 1<<20)
	deadline := time.Now().Add(testTimeout)
	for {
		left := storeGoroutines(buffer)
		if len(left) == 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d goroutines leaked, including\n%s", len(left), left[0])
		}
		runtime.Gosched()
	}
}

// storeGoroutines returns the stack traces of the other goroutines that run in, or were started by, a
// pointer method of a built-in store. buffer is scratch space for all traces.
func storeGoroutines(buffer []byte) []string {
	size := runtime.Stack(buffer, true)
	stacks := strings.Split(string(buffer[:size]), "\n\n")

	var found []string
	for _, stack := range stacks[1:] { // the first is the current goroutine
		if strings.Contains(stack, "ringo/internal/control/rdzv.(") {
			found = append(found, stack)
		}
	}
	return found
}
