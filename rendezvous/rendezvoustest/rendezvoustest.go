// Package rendezvoustest is a conformance suite for implementations of [rendezvous.Store].
package rendezvoustest

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// Open creates an empty store for one test and returns a function that creates clients for it. The
// suite closes the clients; release other resources with t.Cleanup.
//
// Disconnect events are tested only if the clients have a Drop() method that simulates a crash.
type Open func(t *testing.T) (newClient func() rendezvous.Store)

// testTimeout limits the duration of each test.
const testTimeout = 10 * time.Second

var tests = []struct {
	name string
	run  func(*suite)
}{
	{"FirstPutWins", firstPutWins},
	{"ConcurrentPutsHaveOneWinner", concurrentPuts},
	{"ValuesAreCopies", valuesAreCopies},
	{"GetWaits", getWaits},
	{"GetHonorsContext", getHonorsContext},
	{"ManyGetsWait", manyGetsWait},
	{"CallsHonorContext", callsHonorContext},
	{"List", list},
	{"BinaryKeys", binaryKeys},
	{"LargestValue", largestValue},
	{"TooLargeIsRefused", tooLarge},
	{"CloseFailsCalls", closeFailsCalls},
	{"EphemeralKeysExpire", ephemeralKeysExpire},
	{"ReleaseRequiresOwnership", release},
	{"CollectWaitsForAll", collectWaits},
	{"CollectIsAtomic", collectIsAtomic},
	{"CollectLargeValues", collectLargeValues},
	{"LogsAreNumbered", logsAreNumbered},
	{"DisconnectEventAfterDrop", disconnectEventAfterDrop},
	{"NoDisconnectEventAfterClose", noDisconnectEventAfterClose},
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

// put calls Put and checks that the stored value is want.
func (s *suite) put(c rendezvous.Store, key, value, want string) {
	s.Helper()
	stored, err := c.Put(s.ctx, key, []byte(value))
	if err != nil || string(stored) != want {
		s.Fatalf("Put(%.20q, %.20q) = %.20q, %v; want %.20q", key, value, stored, err, want)
	}
}

// get calls Get and checks that it returns want.
func (s *suite) get(c rendezvous.Store, key, want string) {
	s.Helper()
	value, err := c.Get(s.ctx, key)
	if err != nil || string(value) != want {
		s.Fatalf("Get(%.20q) = %.20q, %v; want %.20q", key, value, err, want)
	}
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
