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
// package rendezvous.
func Run(t *testing.T, open Open) {
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Cleanup(func() { checkGoroutineLeaks(t) }) // after open's own cleanup
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			s := &suite{T: t, ctx: ctx, open: open(t)}
			defer s.closeAll()
			test.run(s)
		})
	}
}

// suite holds the state of one test.
type suite struct {
	*testing.T
	ctx     context.Context
	open    func() rendezvous.Store
	clients []rendezvous.Store
}

// client opens a client that is closed when the test ends.
func (s *suite) client() rendezvous.Store {
	s.Helper()
	c := s.open()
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

func (s *suite) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *suite) equal(what string, got, want any) {
	s.Helper()
	if !reflect.DeepEqual(got, want) {
		s.Fatalf("%s: got %.100v, want %.100v", what, fmt.Sprint(got), fmt.Sprint(want))
	}
}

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
		s.equal("key revision is within the snapshot", 0 < kv.Revision && kv.Revision <= revision, true)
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

// watch starts a watch and returns its snapshot. Each call of next applies one update to state.
func (s *suite) watch(c rendezvous.Store, prefix string) (state map[string]string, next func() rendezvous.Update) {
	pull, stop := iter.Pull2(c.Watch(s.ctx, prefix))
	s.Cleanup(stop)
	state = make(map[string]string)
	next = func() rendezvous.Update {
		s.Helper()
		u, err, ok := pull()
		s.check(err)
		s.equal("watch continues", ok, true)
		if u.Snapshot {
			clear(state)
		}
		mentioned := make(map[string]bool)
		for _, kv := range u.Put {
			state[kv.Key], mentioned[kv.Key] = string(kv.Value), true
		}
		for _, key := range u.Deleted {
			delete(state, key)
			mentioned[key] = true
		}
		s.equal("distinct keys in an update", len(mentioned), len(u.Put)+len(u.Deleted))
		return u
	}
	s.equal("first update is a snapshot", next().Snapshot, true)
	return state, next
}

// wantError checks that err matches want.
func (s *suite) wantError(what string, err, want error) {
	s.Helper()
	if !errors.Is(err, want) {
		s.Errorf("%s: got %v, want %v", what, err, want)
	}
}

// checkGoroutineLeaks fails the test if store goroutines do not exit within testTimeout.
func checkGoroutineLeaks(t *testing.T) {
	stacks := make([]byte, 1<<20)
	for deadline := time.Now().Add(testTimeout); ; runtime.Gosched() {
		var left []string
		all := string(stacks[:runtime.Stack(stacks, true)])
		for _, stack := range strings.Split(all, "\n\n")[1:] { // skip the current goroutine
			if strings.Contains(stack, "ringo/rendezvous.(") {
				left = append(left, stack)
			}
		}
		if len(left) == 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d goroutines leaked, including\n%s", len(left), left[0])
		}
	}
}
