// Package leak fails a test that leaves something behind: a goroutine, an open
// descriptor or a child process.
package leak

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// gracePeriod is how long what a test started may take to end. Goroutines and
// processes end asynchronously after they were told to.
const gracePeriod = 5 * time.Second

// Check notes what exists now and, when the test and the cleanups it registers
// later are over, fails it if there is more. It looks at the whole process, so
// it is of no use in a test that runs in parallel with others. A test that has
// failed already is not checked.
//
// Descriptors and child processes are seen on Linux only.
func Check(t testing.TB) {
	t.Helper()
	check(t, gracePeriod)
}

func check(t testing.TB, grace time.Duration) {
	t.Helper()
	initPoller()
	before := takeSnapshot()
	t.Cleanup(func() {
		t.Helper()
		if t.Failed() {
			return
		}
		var leaked []string
		for pause, end := time.Millisecond, time.Now().Add(grace); ; pause *= 2 {
			if leaked = takeSnapshot().addedSince(before); len(leaked) == 0 {
				return
			}
			if time.Now().After(end) {
				break
			}
			time.Sleep(min(pause, time.Until(end)+time.Millisecond))
		}
		t.Errorf("the test left behind:\n%s", strings.Join(leaked, "\n"))
	})
}

// snapshot is what exists at a time: a description of each thing, by its identity.
type snapshot map[string]string

// takeSnapshot takes in the whole process.
func takeSnapshot() snapshot {
	s := snapshot{}
	addGoroutines(s)
	addDescriptors(s)
	addChildren(s)
	return s
}

// addedSince describes what is in s and not in before.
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
