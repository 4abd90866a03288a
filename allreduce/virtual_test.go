package allreduce_test

// Timeouts, recovery, Close and diagnosis are tested in virtual time. It advances only while all ranks are
// blocked, so a slow machine cannot make a healthy rank miss a timeout, and waiting for one costs nothing.
//
// Sockets and futexes do not work there. Each kind of failure therefore also has a test on the real
// transports, which checks the outcome but not how long it took.

import (
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	defaultJoinTimeout = 2 * time.Minute
	opTimeout          = time.Minute // Config.OpTimeout is disabled by default
)

// A scenario is a test that forms its groups with cfg, of which only Drivers is set.
type scenario = func(t *testing.T, cfg allreduce.Config)

// inVirtualTime runs test in a synctest bubble, on an in-process network without shared memory, and checks
// for leaks. A loop that polls must wait for a timer, or else time stands still.
func inVirtualTime(t *testing.T, test scenario) {
	t.Helper()
	leak.Check(t)
	synctest.Test(t, func(t *testing.T) {
		// The tickers of a group keep synctest from detecting a deadlock.
		hung := time.AfterFunc(time.Hour, func() {
			debug.SetTraceback("all")
			panic(t.Name() + " is still running after an hour of virtual time")
		})
		t.Cleanup(func() { hung.Stop() })

		test(t, using(virtualNetwork()))
	})
}

// onEachTransport runs test in real time, as one subtest for each of drivers, and checks for leaks.
func onEachTransport(t *testing.T, test scenario) {
	for name, driver := range sorted(drivers()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			test(t, using(driver()))
		})
	}
}

// assertTimedOutAfter checks that an operation that began at start has been given up on time. The watchdog
// notices both the operation and its expiry by polling, at an interval that depends on the number of CPUs.
func assertTimedOutAfter(t *testing.T, start time.Time, timeout time.Duration) {
	t.Helper()
	const longestPoll = transport.DefaultPeerTimeout / 16
	assert.WithinRange(t, time.Now(), start.Add(timeout), start.Add(timeout+2*longestPoll))
}
