// Package leak detects goroutines, file descriptors and child processes leaked by a test.
package leak

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// gracePeriod is how long Check waits for goroutines and processes that are still exiting.
var gracePeriod = testenv.TimeLimit(5 * time.Second)

// Check fails t if resources created after the call still exist once the test and any cleanups
// registered later have finished. It inspects the whole process, so it cannot be used in parallel
// tests. It skips tests that have already failed.
//
// File descriptors and child processes are checked only on Linux.
func Check(t testing.TB) {
	t.Helper()
	check(t, gracePeriod)
}

func check(t testing.TB, grace time.Duration) {
	t.Helper()
	leaks := watch(grace)
	t.Cleanup(func() {
		t.Helper()
		if t.Failed() {
			return
		}
		if leaked := leaks(); len(leaked) > 0 {
			t.Errorf("leaked resources:\n%s", strings.Join(leaked, "\n"))
		}
	})
}

// Watch is like Check for a process that has no testing.TB. The function that it returns describes the
// resources that were created after Watch and still exist.
func Watch() (leaks func() []string) {
	return watch(gracePeriod)
}

func watch(grace time.Duration) (leaks func() []string) {
	initPoller()
	before := takeSnapshot()
	return func() []string { return awaitRelease(before, grace) }
}

// awaitRelease waits up to grace until all resources that are not in before are gone, and describes
// those that remain.
func awaitRelease(before snapshot, grace time.Duration) (leaked []string) {
	deadline := time.Now().Add(grace)
	for pause := time.Millisecond; ; pause *= 2 {
		leaked = takeSnapshot().addedSince(before)
		if len(leaked) == 0 || time.Now().After(deadline) {
			return leaked
		}
		untilPastDeadline := time.Until(deadline) + time.Millisecond
		time.Sleep(min(pause, untilPastDeadline))
	}
}

// snapshot maps resource IDs to descriptions.
type snapshot map[string]string

// takeSnapshot returns the current resources of the process.
func takeSnapshot() snapshot {
	s := snapshot{}
	addGoroutines(s)
	addDescriptors(s)
	addChildren(s)
	return s
}

// addedSince returns sorted descriptions of the resources that are in s but not in before.
func (s snapshot) addedSince(before snapshot) []string {
	var leaked []string
	for id, desc := range s {
		if _, ok := before[id]; !ok {
			leaked = append(leaked, fmt.Sprintf("%s: %s", id, desc))
		}
	}
	slices.Sort(leaked)
	return leaked
}
